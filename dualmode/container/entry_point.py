"""The image's entry point, which accepts the command lines of both dualmode's image and etcd's.

etcd's image runs as root and has no entry point, so deployments that were written for it name a program, and have
volumes that only root can write to. The default image therefore starts as root too, and gives that up wherever it can.
The nonroot image starts as another user, and keeps it.

    a member                                       the owner of its data directory: dualmode for a named volume at /data
    a member with new data and the command `etcd`  root, as in etcd's image
    a proxy                                        dualmode, or root with the command `etcd`
    dualmode's other commands                      dualmode, or root if only root can use their files (`tools.py`)
    exec, another entry point or another program   root
    anything in a pod without runAsUser            root
"""

from __future__ import annotations

import fcntl
import os
import pwd
import shutil
import signal
import sys
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from dualmode import main, start
from dualmode.config import packaged
from dualmode.config.load import Loaded, load
from dualmode.config.settings import MemberSettings, ProxySettings
from dualmode.container import bitnami, data_dir, tools
from dualmode.container.health import socket_path
from dualmode.container.users import change_user, owner_of
from dualmode.container.volumes import volumes_of
from dualmode.ctl.terminal.termination import exit_on_sigterm
from dualmode.errors import StartError
from dualmode.runtime.ownership import permission_advice
from dualmode.urls import Url

_USER: Final = "dualmode"
_ROOT: Final = (0, 0)


def run() -> None:
    """Run the container's command, and exit with its code. conf/entrypoint calls this with SIGTERM blocked."""
    exit_on_sigterm()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
    command, arguments = main.split_command(sys.argv[1:])
    if not command and arguments and shutil.which(arguments[0]):
        if os.path.basename(arguments[0]) not in ("dualmode", "etcd"):
            signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Python ignores it, and the program would inherit that.
            os.execvp(arguments[0], arguments)  # noqa: S606
        del sys.argv[0]
        command, arguments = main.split_command(sys.argv[1:])
    is_etcd = os.path.basename(sys.argv[0]) == "etcd"
    if is_etcd:
        for variable in packaged.VARIABLES:
            os.environ.pop(variable, None)
    selection, config_file = None, ""
    if command not in main.TOOLS or command == "back-to-etcd":  # That command needs the member's directory and user.
        loaded = load("member" if command in main.TOOLS else command, arguments, os.environ)
        selection, config_file = _select_data_dir(loaded), loaded.values["config-file"]
    paths = tools.named_paths(command, arguments, os.environ)
    for path in tools.unmounted_outputs(paths):
        print(f"dualmode: warning: {path} is not on a volume, so it is lost with this container", file=sys.stderr)
    account = pwd.getpwnam(_USER)
    user = (account.pw_uid, account.pw_gid)
    ownership: AbstractContextManager[None] = nullcontext()
    if (os.geteuid(), os.getegid()) == (0, account.pw_gid):  # the default image's USER, which `--user` replaces
        if selection is not None:
            data = selection.path / "member"
            user = _ROOT if is_etcd and not os.path.exists(data) else owner_of(data)
        elif is_etcd:
            user = _ROOT
        elif tools.needs_root(paths, *user):
            ownership = tools.handing_over(paths, *user)
            user = _ROOT
        change_user(*user)
    with ownership:
        main.console(partial(_run_server, config_file, selection.notices if selection else ()))


def _select_data_dir(loaded: Loaded) -> data_dir.Selection | None:
    """Return the data directory, or None if the command line does not start a member. Exits if there is none to use."""
    if loaded.command == "proxy" or loaded.has_flag("help") or loaded.has_flag("version"):
        return None
    try:
        return data_dir.select(loaded)
    except StartError as error:
        sys.exit(f"dualmode: {error}{permission_advice(error)}")


def _run_server(config_file: str, notices: tuple[str, ...], settings: MemberSettings | ProxySettings) -> int:
    """Run a server that also serves the health check, where that is possible. A member's diagnosis shows `notices`."""
    if isinstance(settings, MemberSettings):
        from dualmode.runtime.log import log  # slow to import, and not needed by tools

        if not volumes_of(settings.data_dir / "member"):
            log.warning(f"the data dir {settings.data_dir} is not on a volume, so its data is lost with this container")
        for notice in notices:
            log.warning(notice)
        settings = replace(settings, ineffective_options=(*settings.ineffective_options, *notices))
        try:
            settings = bitnami.with_findings(settings, config_file, os.environ)
        except StartError as error:
            sys.exit(f"dualmode: {error}")
    has_workers = isinstance(settings, ProxySettings) and settings.workers > 1  # They cannot share a Unix socket.
    with suppress(OSError):
        path = socket_path()
        if not has_workers and os.access(os.path.dirname(path), os.W_OK) and _is_first_server(path):
            urls = (*settings.serving.metrics_urls, Url("unix", path=path))
            settings = replace(settings, serving=replace(settings.serving, metrics_urls=urls))
    return start.run(settings)


def _is_first_server(path: str) -> bool:
    """Return whether no other server of this container has the health socket. A script may start several."""
    lock = os.open(f"{path}.lock", os.O_CREAT | os.O_RDONLY, 0o600)  # held until the process exits
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
