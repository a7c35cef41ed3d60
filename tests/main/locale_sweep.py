"""Start a member or a proxy with an accent in each option in turn, in an ASCII locale, and print the tracebacks.

`test_locale.py` runs this in a network namespace, because some of the values are names of hosts. The argument is the
source of the values: `file`, `flag`, or `latin-1` for flags that are not UTF-8.
"""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from dualmode.config.option import Mode
from dualmode.config.options import OPTIONS
from tests.harness.namespaces import require_own_namespaces
from tests.harness.processes import environment

WORD = "Zoë"
#: Values that get past the parser of their kind. Every other kind of text gets the word itself.
BY_KIND = {
    "URLs": f"http://{WORD}:1",
    "listen URLs": f"unix://{WORD}:0",
    "endpoints": f"{WORD}:1",
    "cluster": f"default=http://localhost:2380,{WORD}=http://localhost:1",
    "counts by prefix": f"{WORD}=1",
}
BY_NAME = {
    "proxy-user": f"{WORD}:{WORD}",
    "discovery": f"http://localhost:1/{WORD}",
    "advertise-client-url": f"{WORD}:1",
}
_DISCOVERY = {
    "discovery-endpoints": "localhost:1",
    "discovery-token": "t",
    "discovery-user": "u",
    "discovery-password": "p",
}
_UNATTENDED = {"cluster-hosts": "localhost", "cluster-size": "1", "cluster-allow-insecure-peers": "true"}
#: The options without which another is refused or has no effect.
COMPANIONS = {
    **dict.fromkeys(_DISCOVERY, _DISCOVERY),
    **dict.fromkeys(("cluster-hosts", "restore-from"), _UNATTENDED),
    "discovery-srv-name": {"discovery-srv": "example.com"},
    "resolver-prefix": {"resolver-ttl": "5", "advertise-client-url": "localhost:1"},
}
#: The time for which a process that neither serves nor exits is observed.
_WAIT_SECONDS = 6


def output_of(mode, values, source, directory):
    """Return what the program has printed until it has served, exited or waited for a while."""
    (directory / "file.yml").write_text(json.dumps(values, ensure_ascii=False), encoding="utf-8")
    flags = [
        f"--{name}={value}".encode("latin-1" if source == "latin-1" else "utf-8") for name, value in values.items()
    ]
    command = [sys.executable, "-m", "dualmode", mode, *(["--config-file=file.yml"] if source == "file" else flags)]
    variables = environment() | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    log, deadline = directory / "log", time.monotonic() + _WAIT_SECONDS
    with (
        log.open("wb") as file,
        subprocess.Popen(command, cwd=directory, env=variables, stdout=file, stderr=file) as run,
    ):
        while run.poll() is None and time.monotonic() < deadline and b"ready to serve" not in log.read_bytes():
            time.sleep(0.05)
        run.terminate()
    return log.read_text(errors="replace")


def main(source):
    require_own_namespaces()
    for option in OPTIONS:
        is_text = option.kind.name in (*BY_KIND, "text", "file", "directory", "list")
        if not is_text or option.ignored or option.name == "config-file":
            continue
        value = BY_NAME.get(option.name) or BY_KIND.get(option.kind.name, WORD)
        mode = option.modes[0]
        values = {"data-dir": "data", **COMPANIONS.get(option.name, {}), option.name: value}
        if mode is Mode.PROXY:
            values = {"endpoints": "localhost:1"} | values
        with tempfile.TemporaryDirectory() as directory:
            output = output_of(mode, values, source, Path(directory))
        if "Traceback" in output or "bug in dualmode" in output:
            print(f"{option.name}: {output[-600:]!a}")
    print("done")


if __name__ == "__main__":
    main(sys.argv[1])
