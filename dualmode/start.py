"""Choose between a member and a proxy, and run it.

    serve                       inspects the data directory: member/, proxy/, both (an error), or new
      member.start.run          or
      proxy.start.run           or
      proxy.tcp.start.run       each under lifecycle.run, which handles readiness, signals and the exit code

A mode is imported only when it runs, so `--help` and configuration errors never load trio.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from dualmode import datadir
from dualmode.config.help import etcd_help_text, help_text, version_text
from dualmode.config.load import Loaded, load
from dualmode.config.option import Mode
from dualmode.config.resolve import data_dir
from dualmode.config.settings import LOG_STREAMS, MemberSettings, ProxySettings
from dualmode.datadir_choice import apply_packaged_data_dir, check_data_dir_is_not_bypassed
from dualmode.errors import IncompleteDataError, StartError
from dualmode.runtime import platform
from dualmode.runtime.frozen import frozen
from dualmode.runtime.garbage_collection import collector_paused, freeze_memory
from dualmode.runtime.lazy_imports import import_structlog_alone, skip_httpx_command_line
from dualmode.runtime.ownership import root_warning

if TYPE_CHECKING:
    from dualmode.proxy.workers.worker import Worker

#: A function that runs a mode until it stops and returns the exit code.
Runner = Callable[[MemberSettings | ProxySettings], int]


@frozen
class ChosenMode:
    """The selected mode, its settings, and the warnings to log about them."""

    mode: Mode
    settings: MemberSettings | ProxySettings
    notices: list[str]


def serve(
    command: str, arguments: Sequence[str], environ: Mapping[str, str], run_mode: Runner, is_etcd: bool = False
) -> int:
    """Run a member or a proxy, as the command or the data directory determines, and return the exit code."""
    loaded = load(command, arguments, environ)
    if loaded.has_flag("help"):
        print(etcd_help_text(Mode(loaded.command or Mode.MEMBER)) if is_etcd else help_text(loaded.command))
        return 0
    if loaded.has_flag("version"):
        print(version_text())
        return 0
    platform.require_posix("run a member or a proxy")
    try:
        choice = choose(loaded)
    except StartError as error:
        from dualmode.member.diagnosis.exits import report_unusable_data_dir

        report_unusable_data_dir(loaded, error)
        raise
    with collector_paused():
        import_structlog_alone()
        from dualmode.runtime import log, log_backlog, python_reports

    logging = choice.settings.log
    log.configure(logging.level, logging.form, logging.outputs, logging.rotation, has_backlog=True)
    for notice in choice.notices:
        log.log.warning(notice)
    if isinstance(choice.settings, MemberSettings) and (warning := root_warning(choice.settings.member_dir)):
        log.log.warning(warning)
    try:
        with python_reports.logged():
            code = run_mode(choice.settings)
    finally:
        log_backlog.drain()
    if code and LOG_STREAMS.isdisjoint(logging.outputs):
        with log_backlog.for_standard_streams():
            print(f"dualmode: exited with an error; see {', '.join(logging.outputs)}", file=sys.stderr)
    return code


def choose(loaded: Loaded) -> ChosenMode:
    """Select the mode and resolve its settings. As in etcd, an existing data directory overrides --proxy.

    Raises `ConfigError` with all configuration errors, or `StartError` if the data directory is unusable.
    """
    apply_packaged_data_dir(loaded)
    directory = data_dir(loaded.values, loaded.command)
    wal_dir = loaded.values["wal-dir"]
    datadir.check_name(loaded.values.as_given("data-dir"), directory)
    listing = datadir.read_listing(directory, Path(wal_dir) if wal_dir else None)
    wants_proxy = loaded.values["proxy"] != "off"
    notices = [
        f"found {name} in the data directory, which dualmode did not create" for name in datadir.unexpected(listing)
    ]
    if loaded.command != Mode.PROXY and loaded.values["cluster-hosts"] and not wants_proxy:
        mode = Mode.MEMBER
        with suppress(IncompleteDataError):  # An unattended member repairs that.
            datadir.check_mode(listing, mode)
    elif listing.needs_conversion and loaded.command != Mode.PROXY and _may_convert(loaded):
        mode = Mode.MEMBER
    elif loaded.command:
        mode = Mode(loaded.command)
        datadir.check_mode(listing, mode)
    else:
        found = datadir.identify(listing)
        mode = found or (Mode.PROXY if wants_proxy else Mode.MEMBER)
        if found is Mode.MEMBER and wants_proxy:
            notices.append(f"{loaded.values.source('proxy')} is ignored: {directory} is a member's data directory")
    settings = loaded.settings(mode)
    if mode is Mode.MEMBER and not (listing.has_log and listing.member_names):
        check_data_dir_is_not_bypassed(loaded, directory)
    return ChosenMode(mode, settings, loaded.notices_for(mode) + notices)


def _may_convert(loaded: Loaded) -> bool:
    return bool(loaded.values["convert-etcd-data"]) and loaded.values["proxy"] == "off"


def run(
    settings: MemberSettings | ProxySettings,
    on_ready: Callable[[], None] = lambda: None,
    tune_collector: Callable[[], None] = freeze_memory,
) -> int:
    """Run a member or a proxy until it stops, and return the exit code.

    `on_ready` is called once it serves clients. A member calls `tune_collector` just before that.
    """
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # Before and after it is handled, it must not kill the process.
    platform.raise_descriptor_limit()
    skip_httpx_command_line()
    if isinstance(settings, ProxySettings) and settings.workers > 1:
        return _run_workers(settings, on_ready)
    with collector_paused():
        from dualmode import lifecycle

        run_mode = _import_mode(settings)

    async def start(*, ready: Callable[[], None]) -> None:
        def announce() -> None:
            if isinstance(settings, MemberSettings):
                tune_collector()
            ready()
            on_ready()

        await run_mode(ready=announce)

    return lifecycle.run(start)


def _run_workers(settings: ProxySettings, on_ready: Callable[[], None]) -> int:
    """Run a proxy as supervised worker processes and return the exit code. Raises `StartError` if a port is in use."""
    shared = replace(settings, serving=replace(settings.serving, reuse_port=True))
    with collector_paused():
        from dualmode import lifecycle
        from dualmode.proxy.workers.supervisor import WorkerSupervisor, check_ports_are_free
        from dualmode.runtime import log_backlog
        from dualmode.runtime.systemd import notify_systemd

        run_mode = _import_mode(shared)  # before forking, so that the workers share the memory

    def run_worker(worker: Worker) -> int:
        try:
            return lifecycle.run(partial(worker.run, partial(run_mode, worker=worker)), environ={})
        finally:
            log_backlog.drain()

    def notify(state: str) -> None:
        if address := os.environ.get("NOTIFY_SOCKET"):
            notify_systemd(address, state)

    def announce() -> None:
        notify("READY=1")
        on_ready()

    check_ports_are_free(settings.serving)
    return WorkerSupervisor(settings.workers, run_worker, announce, partial(notify, "STOPPING=1")).run()


def _import_mode(settings: MemberSettings | ProxySettings) -> Callable[..., Awaitable[None]]:
    """Import the mode that `settings` belong to, and return its entry point bound to them."""
    if isinstance(settings, MemberSettings):
        from dualmode.member.diagnosis.exits import run_and_report
        from dualmode.member.start import run as run_member
        from dualmode.runtime.systemd import show_status

        return partial(run_and_report, settings, partial(run_member, settings, show_status=show_status))
    if settings.relays_bytes:
        from dualmode.proxy.tcp.start import run as run_gateway

        return partial(run_gateway, settings)
    from dualmode.proxy.start import run as run_proxy

    return partial(run_proxy, settings)
