"""Does: from arguments to a running member or proxy.

    serve                        look at the data dir: member/, proxy/, both (fatal), or new
      member.start.run           or
      proxy.start.run            or
      proxy.tcp.start.run        each under lifecycle.run: ready, stopped, signals, exit code

A mode is imported when it is needed: `--help` and faults of the configuration never load trio.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from dualmode import datadir
from dualmode.config.help import help_text, version_text
from dualmode.config.load import Loaded, load
from dualmode.config.option import Mode
from dualmode.config.resolve import data_dir
from dualmode.config.settings import MemberSettings, ProxySettings
from dualmode.errors import StartError
from dualmode.runtime import platform
from dualmode.runtime.garbage_collection import collector_paused, freeze_memory

if TYPE_CHECKING:
    from dualmode import lifecycle

#: Runs a mode with its settings to its end and gives the exit code.
Runner = Callable[[MemberSettings | ProxySettings], int]


@dataclass(frozen=True, slots=True)
class Choice:
    """What `serve` has decided: the mode, its settings, and what to say about them."""

    mode: Mode
    settings: MemberSettings | ProxySettings
    notices: list[str]


def serve(command: str, arguments: Sequence[str], environ: Mapping[str, str], run_mode: Runner) -> int:
    """Runs a member or a proxy, as asked for or as the data dir says."""
    loaded = load(command, arguments, environ)
    if loaded.asks_for("help"):
        print(help_text(loaded.command))
        return 0
    if loaded.asks_for("version"):
        print(version_text())
        return 0
    platform.require_posix("run a member or a proxy")
    choice = choose(loaded)
    with collector_paused():
        from dualmode.runtime import log  # structlog takes longer to import than all of the above

    log.configure(choice.settings.log.level, choice.settings.log.form, choice.settings.log.outputs)
    for notice in choice.notices:
        log.log.warning(notice)
    code = run_mode(choice.settings)
    if code and not _is_on_terminal(choice.settings.log.outputs):
        print(f"dualmode: ended with an error, see {', '.join(choice.settings.log.outputs)}", file=sys.stderr)
    return code


def choose(loaded: Loaded) -> Choice:
    """The mode and its settings: etcd's order, where an existing data dir beats --proxy.

    Raises ConfigError with all faults, StartError for a data dir that cannot be run on.
    """
    directory = data_dir(loaded.values, loaded.command)
    wal_dir = loaded.values["wal-dir"]
    datadir.check_name(loaded.values.as_given("data-dir"), directory)
    listing = datadir.read_listing(directory, Path(wal_dir) if wal_dir else None)
    wants_proxy = loaded.values["proxy"] != "off"
    notices = [f"found {name} in the data dir, which is not ours" for name in datadir.unexpected(listing)]
    if loaded.command:
        mode = Mode(loaded.command)
        datadir.check_mode(listing, mode)
    else:
        found = datadir.identify(listing)
        mode = found or (Mode.PROXY if wants_proxy else Mode.MEMBER)
        if found is Mode.MEMBER and wants_proxy:
            notices.append(f"{loaded.values.source('proxy')} does nothing: {directory} is the data dir of a member")
    settings = loaded.settings(mode)
    if mode is Mode.MEMBER and not listing.has_log:
        _check_data_dir_is_not_bypassed(loaded, directory)
    return Choice(mode, settings, loaded.notices_for(mode) + notices)


def _check_data_dir_is_not_bypassed(loaded: Loaded, empty_dir: Path) -> None:
    """Raise StartError if an ETCD_* variable selects `empty_dir` while the configuration file's directory has data."""
    configured = data_dir(loaded.without_etcd_variables, loaded.command)
    if configured.resolve() == empty_dir.resolve() or not datadir.read_listing(configured).member_names:
        return
    overrides = {one.option: one for one in loaded.overrides(Mode.MEMBER)}
    cause = overrides.get("data-dir") or overrides["name"]  # The default data dir is NAME.etcd.
    raise StartError(
        f"{cause.variable} selects the empty data dir {empty_dir}, but the configuration file selects {configured}, "
        f"which holds a member's data. {cause.remedy}"
    )


def run(settings: MemberSettings | ProxySettings, on_ready: Callable[[], None] = lambda: None) -> int:
    """Run a member or a proxy until it stops, and return the exit code. `on_ready` is called once it serves clients."""
    with collector_paused():
        from dualmode import lifecycle

        run_mode = _import_mode(settings)

    async def start(*, ready: Callable[[], None]) -> None:
        def announce() -> None:
            if isinstance(settings, MemberSettings):
                freeze_memory()
            ready()
            on_ready()

        await run_mode(ready=announce)

    return lifecycle.run(start)


def _import_mode(settings: MemberSettings | ProxySettings) -> lifecycle.Start:
    """Import the mode that `settings` belong to, and return its entry point bound to them."""
    if isinstance(settings, MemberSettings):
        from dualmode.member.start import run as run_member

        return partial(run_member, settings)
    if settings.relays_bytes:
        from dualmode.proxy.tcp.start import run as run_gateway

        return partial(run_gateway, settings)
    from dualmode.proxy.start import run as run_proxy

    return partial(run_proxy, settings)


def _is_on_terminal(outputs: Sequence[str]) -> bool:
    return any(output in ("default", "stderr", "stdout", "systemd/journal") for output in outputs)
