"""The files, the programs and the systemd of this machine."""

from __future__ import annotations

import fcntl
import hashlib
import os
import pwd
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from dualmode.commands.setup.host.manifest import CONFIGURATION, MEMBER_UNIT, TLS

USER: Final = "dualmode"
UNITS: Final = Path("/etc/systemd/system")
DROP_IN: Final = UNITS / f"{MEMBER_UNIT}.d/setup.conf"
PROGRAM: Final = Path("/usr/local/bin/dualmode")
BUILDS: Final = Path("/opt/dualmode/builds")
_COMMAND_SECONDS: Final = 900.0
_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
#: The ID of an unprivileged user and group, since the member's user may not exist yet.
_NOBODY: Final = 65534
#: The mode of a file that the member's group may read.
GROUP_READS: Final = 0o640


def run(*command: str | Path, failure: str = "", locks: tuple[int, ...] = ()) -> str:
    """Run a command without the caller's variables, and return its output. Raises ValueError if it fails."""
    name = failure or f"{' '.join(map(str, command))} has failed"
    try:
        done = subprocess.run(  # noqa: S603
            command,
            capture_output=True,
            text=True,
            check=False,
            env={"PATH": _PATH},
            cwd="/",
            timeout=_COMMAND_SECONDS,
            pass_fds=locks,
        )
    except subprocess.TimeoutExpired:
        raise ValueError(f"{name}: it took over {_COMMAND_SECONDS:g} s") from None
    if done.returncode:
        raise ValueError(f"{name}: {(done.stderr or done.stdout).strip()[-2000:]}")
    return done.stdout.strip()


def unit_state(unit: str) -> dict[str, str]:
    """Return some of a unit's properties."""
    text = run("systemctl", "show", "--property=ActiveState,SubState,UnitFileState,StatusText,Job,NRestarts", unit)
    return {name: value for name, _, value in (line.partition("=") for line in text.splitlines())}


def is_running(state: Mapping[str, str]) -> bool:
    """Return whether a unit with these properties has a process."""
    return state["ActiveState"] not in ("inactive", "failed") and not state["SubState"].startswith("auto-restart")


def journal(unit: str) -> str:
    """Return the last lines that a unit's processes have logged, or nothing if the journal cannot be read."""
    with suppress(OSError, ValueError):
        return run("journalctl", "--quiet", "--output=cat", "--lines=20", f"_SYSTEMD_UNIT={unit}")
    return ""


def has_address(host: str) -> bool:
    """Return whether `host` resolves to an address of this machine. Raises ValueError if it does not resolve."""
    try:
        addresses = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
    except OSError as error:
        raise ValueError(f"this file is for {host}, which this machine cannot resolve: {error.strerror}") from None
    for family, kind, _, _, address in addresses:
        with suppress(OSError), socket.socket(family, kind) as probe:
            probe.bind(address)
            return True
    return False


def read(file: str | Path) -> bytes:
    """Return a file's contents, or nothing if it is missing."""
    return Path(file).read_bytes() if Path(file).is_file() else b""


def write(file: Path, content: bytes, mode: int) -> None:
    """Replace a file atomically and durably."""
    file.parent.mkdir(parents=True, exist_ok=True)
    staged = file.with_name(f".{file.name}.new")
    staged.unlink(missing_ok=True)
    with open(os.open(staged, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as output:
        if mode == GROUP_READS:
            shutil.chown(staged, group=USER)
        output.write(content)
        output.flush()
        os.fsync(output.fileno())
    _rename(staged, file)


def link(path: Path, target: str | Path) -> None:
    """Replace a symbolic link atomically and durably."""
    staged = path.with_name(f".{path.name}.new")
    staged.unlink(missing_ok=True)
    staged.symlink_to(target)
    _rename(staged, path)


def _rename(source: Path, target: Path) -> None:
    source.replace(target)
    descriptor = os.open(target.parent, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def create_user() -> None:
    """Create the member's user unless it exists."""
    try:
        pwd.getpwnam(USER)
    except KeyError:
        # Unlike useradd, this completes a user whose creation was interrupted.
        run("systemd-sysusers", "--inline", f"u {USER} - - /var/lib/dualmode")


def install_tls(files: Mapping[str, bytes]) -> None:
    """Switch to new TLS files in one step. The previous directory stays, since it may have a key's only copy."""
    directory = Path(tempfile.mkdtemp(prefix="tls.", dir=CONFIGURATION))
    shutil.chown(directory, group=USER)
    directory.chmod(0o750)
    for name, content in files.items():
        write(directory / name, content, GROUP_READS)
    previous = TLS.resolve()
    if TLS.is_dir() and not TLS.is_symlink():
        TLS.rename(tempfile.mkdtemp(prefix="tls.before-setup.", dir=CONFIGURATION))
    link(TLS, directory.name)
    for old in CONFIGURATION.glob("tls.????????"):
        if old.name not in (directory.name, previous.name) and not {file.name for file in old.glob("[!.]*")} - set(
            files
        ):
            shutil.rmtree(old)


def build_name(program: str) -> str:
    """Return the name of the virtual environment for some wheels, which works with one version of Python."""
    return f"{program}-python{sys.version_info.major}.{sys.version_info.minor}"


def is_built(directory: Path) -> bool:
    """Return whether `build` has finished there."""
    return (directory / "complete").exists()


def check_python() -> None:
    """Raise ValueError unless the member's unit can run this Python, to which a build links."""
    python = Path(sys.executable).resolve()
    failure = f"the user {USER} cannot run {python}; use a Python that all users can run, outside /home and /root"
    if any(map(python.is_relative_to, ("/home", "/root", "/run/user"))):  # The unit hides these.
        raise ValueError(failure)
    if not _succeeds_as_user("env", python, "-Ic", ""):
        raise ValueError(failure)


def can_access(path: Path, is_written: bool) -> bool:
    """Return whether the member's user can read a file, or write or create it."""
    if not is_written:
        return _succeeds_as_user("test", "-r", path)
    return _succeeds_as_user("test", "-w", next(one for one in (path, *path.parents) if one.exists()))


def _succeeds_as_user(*command: str | Path) -> bool:
    identity = [f"--reuid={_NOBODY}", f"--regid={_NOBODY}", "--clear-groups"]
    with suppress(KeyError):
        identity = [f"--reuid={USER}", f"--regid={pwd.getpwnam(USER).pw_gid}", "--init-groups"]
    with suppress(ValueError):
        run("setpriv", *identity, *command)
        return True
    return False


def build(directory: Path, wheels: Mapping[str, bytes]) -> None:
    """Install wheels in a new virtual environment. Raises ValueError."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    lock = os.open(directory.parent, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)  # The commands inherit it, since they may outlive this process.
    with tempfile.TemporaryDirectory() as temporary:
        for name, content in wheels.items():
            Path(temporary, name).write_bytes(content)
        failure = "cannot create a virtual environment; on Debian, install python3-venv"
        run(sys.executable, "-I", "-m", "venv", "--clear", directory, failure=failure, locks=(lock,))
        failure = "cannot install the wheels; build them with this machine's distribution, Python and architecture"
        files = [Path(temporary, name) for name in wheels]
        run(
            directory / "bin/pip",
            "install",
            "--isolated",
            "--quiet",
            "--no-index",
            *files,
            failure=failure,
            locks=(lock,),
        )
    os.close(lock)
    run("sync", "--file-system", directory)
    write(directory / "complete", b"", 0o644)


def remove_builds(kept: set[Path]) -> None:
    """Delete the builds other than `kept` that no process was started from."""
    commands = b""
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            commands += file.read_bytes()
    for directory in BUILDS.iterdir():
        if directory not in kept and bytes(directory) not in commands:
            (directory / "complete").unlink(missing_ok=True)
            shutil.rmtree(directory)


def digest(content: bytes) -> str:
    """Return the SHA-256 in hexadecimal."""
    return hashlib.sha256(content).hexdigest()
