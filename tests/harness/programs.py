"""The programs that benchmarks measure: "etcd" (3.5.1 from PyPI), "compiled", "plain", or the path of a program."""

from __future__ import annotations

import functools
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.harness.servers import DUALMODE, ETCD

#: Where `make wheel` puts the compiled modules.
COMPILED: Final = Path(__file__).parents[2] / "build" / "compiled"
#: The commands of dualmode's builds. -P keeps the plain modules in the current directory off the import path.
BUILDS: Final = {
    "compiled": ("env", f"PYTHONPATH={COMPILED}", sys.executable, "-P", "-m", "dualmode"),
    "plain": DUALMODE,
    "dualmode": DUALMODE,
}
#: The flags of every member. fsync stays enabled.
FLAGS: Final = ("--snapshot-count=100000", "--quota-backend-bytes=4294967296")


def is_etcd(program: str) -> bool:
    """Return whether `program` is etcd. A path is dualmode if the file's name starts with "dualmode"."""
    return program not in BUILDS and not Path(program).name.startswith("dualmode")


def command(program: str) -> tuple[str, ...]:
    """Return the command line that runs `program`, without arguments."""
    return (str(ETCD),) if program == "etcd" else BUILDS.get(program, (program,))


def member_command(program: str) -> tuple[str, ...]:
    """Return the command line that runs a member, without flags."""
    return command(program) if is_etcd(program) else (*command(program), "member")


def snapshot_tool(program: str) -> tuple[str, ...]:
    """Return the command line that has the program's `snapshot restore`. etcd needs `etcdutl` in its directory."""
    return (str(Path(command(program)[0]).with_name("etcdutl")),) if is_etcd(program) else (*command(program), "ctl")


@functools.cache
def label(program: str) -> str:
    """Return the program's name in tables, such as "etcd 3.5.30", "Compiled" or the name of dualmode's file."""
    if is_etcd(program):
        return "etcd " + _output(program, "--version").split()[2]
    return {"compiled": "Compiled", "plain": "Plain", "dualmode": "Plain"}.get(program, Path(program).name)


@functools.cache
def has_flag(program: str, flag: str) -> bool:
    """Return whether the program accepts a flag that only some releases of etcd have. dualmode accepts all."""
    return not is_etcd(program) or flag in _output(program, "--help")


def _output(program: str, flag: str) -> str:
    return subprocess.run([*command(program), flag], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout
