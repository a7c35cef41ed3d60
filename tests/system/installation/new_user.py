"""Run the README's two commands as an ordinary user of Debian's own Python: `make test-new-user`.

This is no pytest test, because `make test` needs all cores. It must start as root, to take the network away.
"""

import os
import pwd
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.harness.processes import free_port, is_http_ok
from tests.system.installation.make_targets import ROOT, TIMEOUT_SECONDS, making

OFFLINE = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")


def copy_checkout(directory):
    for name in subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, directory / name)


def main():
    user = pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory(prefix="new-user-") as home:
        checkout = Path(home, "dualmode")
        copy_checkout(checkout)
        subprocess.run(["chown", "-R", f"{user.pw_uid}:{user.pw_gid}", home], check=True)
        for_pip = {
            name: value for name, value in os.environ.items() if name.startswith("PIP_") or "PROXY" in name.upper()
        }
        place = {"cwd": checkout, "env": for_pip | {"HOME": home, "PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"}}
        as_user = place | {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}

        port = free_port()
        url, peer_url = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
        flags = f"--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={peer_url}"
        with making("member", flags, lambda: is_http_ok("127.0.0.1", port, "/health"), **as_user):
            subprocess.run([".venv/bin/dualmode", "ctl", "--endpoints", url, "put", "a", "b"], check=True, **as_user)

        subprocess.run(["make", ".venv/.ready-test"], check=True, timeout=TIMEOUT_SECONDS, **as_user)
        become_user = ("setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups")
        subprocess.run([*OFFLINE, *become_user, "make", "test"], check=True, timeout=3 * TIMEOUT_SECONDS, **place)


if __name__ == "__main__":
    main()
