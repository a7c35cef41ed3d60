"""What a new user has and does: a clone, a clean environment and the first commands."""

import shutil
import subprocess

from tests.harness.processes import environment
from tests.system.installation.make_targets import ROOT

USE_BOTH_MODES = """
import dualmode, subprocess, sys
with dualmode.Member() as member:
    subprocess.run(["dualmode", "link-etcd", "--shadow"], check=True)
    subprocess.run(["etcdctl", "--endpoints", member.url, "put", "hello", "world"], check=True)
    url = f"http://127.0.0.1:{sys.argv[1]}"
    with subprocess.Popen(["dualmode", "proxy", "--endpoints", member.url, "--listen-client-urls", url]) as proxy:
        try:
            assert dualmode.Client(url, timeout=60).get("hello").text == "world"
        finally:
            proxy.terminate()
assert b"quorum" in subprocess.check_output(["dualmode", "help", "no-leader"])
"""


def make_clone(directory):
    """Return a new git repository with the current state of the files that packages and make targets need."""
    for name in ("docs", "dualmode", "packages", "requirements", "tools"):
        shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__"))
    for file in (file for file in ROOT.iterdir() if file.is_file() and file.name != ".git"):
        shutil.copy(file, directory)
    commit = "git init -q && git add . && git -c user.name=test -c user.email=test@example.org commit -qm test"
    subprocess.run(commit, shell=True, cwd=directory, env=new_users_environment(), check=True)
    return directory


def new_users_environment():
    inherited = ("PYTHONPATH", "MAKE", "MFLAGS", "GIT_DIR", "GIT_INDEX_FILE", "VENV", "ARGS")
    variables = {name: value for name, value in environment().items() if not name.startswith(inherited)}
    return variables | {"PIP_COMPILE": "false"}  # Bytecode for every module would double the time.
