"""The command `backup`, and its subcommands `list`, `check`, `accept` and `restore`."""

from __future__ import annotations

import math
import time
from pathlib import Path
from typing import Any, Final

from dualmode.backups.catalogue import accept, read_chains, read_histories
from dualmode.backups.errors import DamagedBackupError
from dualmode.backups.format.folding import is_folded
from dualmode.backups.format.listing import Backup
from dualmode.backups.format.segments import verify
from dualmode.backups.format.verification import check_name, check_not_truncated, newest_revision_in, verify_backup
from dualmode.backups.locations.interface import Location
from dualmode.backups.locations.opening import open_location, single_file
from dualmode.backups.planning.chains import Chain
from dualmode.backups.planning.histories import MAX_CLOCK_SKEW_SECONDS, History
from dualmode.backups.planning.points import format_time
from dualmode.backups.planning.reporting import intervals_of, notes_of, problems_of, stranded_notes
from dualmode.backups.planning.selection import fallbacks, select_newest
from dualmode.backups.restoring.fetching import fetched, newest_intact, plaintext
from dualmode.backups.restoring.past import Past
from dualmode.config.durations import SECOND, format_duration
from dualmode.ctl.backup_source import IDENTITY, find_state, location_in, require_identity
from dualmode.ctl.call import Call
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import UsageError, boolean, duration, path, text
from dualmode.ctl.commands.data_dirs import copy_command
from dualmode.ctl.commands.prepare import PREPARE
from dualmode.ctl.commands.snapshots import restore_command, restore_snapshot
from dualmode.ctl.commands.take import TAKE
from dualmode.ctl.errors import CommandError, bad_arguments
from dualmode.ctl.output.go_strings import format_size
from dualmode.ctl.output.reply import table
from dualmode.ctl.progress import ProgressPrinter, print_status
from dualmode.ctl.termination import clean_up_on_signal
from dualmode.errors import StorageError

_WATCH_WARNING: Final = (
    "warning: clients that still watch the former cluster can miss events without an error. "
    "Restart them, or restore after `dualmode backup prepare`, or with --bump-revision and --mark-compacted"
)


def _list(call: Call, words: tuple[str, ...]) -> None:
    location = location_in(words)
    histories = read_histories(location)
    notes = notes_of(histories)
    if not notes:
        print(f"{location} has no backups.")
        return
    columns = ("NAME", "REVISION", "SIZE", "AGE", "NOTE")[: 5 if any(notes.values()) else 4]
    rows = [
        [backup.name, str(backup.revision), format_size(backup.size_bytes), _age(backup), note][: len(columns)]
        for backup, note in reversed(notes.items())
    ]
    print(table(columns, rows), *intervals_of(histories, read_chains(histories)), *stranded_notes(histories), sep="\n")


def _accept(call: Call, words: tuple[str, ...]) -> None:
    if len(words) != 2:
        raise UsageError("backup accept takes two arguments: the LOCATION, and the NAME of a backup in it")
    location = open_location(words[0])
    accept(location, words[1], time.time())
    print(f"{location} now continues the history of {words[1]}. The newest backup of every other history is kept.")


def _age(backup: Backup) -> str:
    return format_duration(max(0, int(time.time() - backup.taken_at)) * SECOND)


@clean_up_on_signal()
def _check(
    call: Call, words: tuple[str, ...], max_age: float, max_lag: float, read_all: bool, identity: Path | None
) -> None:
    location = location_in(words)
    if location.path is not None and not location.path.is_dir():
        raise CommandError(f"{location} has no backups")
    past = Past(location, identity, progress=ProgressPrinter())
    histories = past.histories
    if problems := problems_of(histories, time.time()):
        raise CommandError("; ".join(problems))
    newest = histories.current[0].tip.backup if histories.current else select_newest(histories)
    if time.time() - newest.taken_at > max_age:
        raise CommandError(f"the newest backup is {_age(newest)} old: {newest.name}")
    if newest.taken_at - time.time() > MAX_CLOCK_SKEW_SECONDS:
        raise CommandError(
            f"{newest.name} is dated ahead of this machine's clock, so its age is unknown: take a backup"
        )
    if read_all and newest.is_encrypted and identity is None:
        raise bad_arguments(f"{newest.name} is encrypted: --read-all needs the secret key file, given with --identity")
    try:
        check_not_truncated(newest)
        if read_all:
            with fetched(newest, identity, progress=ProgressPrinter()):
                pass
    except DamagedBackupError as error:
        raise CommandError(f"the newest backup is damaged: {error}") from None
    print(f"{newest.name} is {_age(newest)} old")
    if histories.current and (histories.listing.has_changes or max_lag):
        _check_changes(past, max_lag, read_all)


def _check_changes(past: Past, max_lag: float, read_all: bool) -> None:
    """Print the lag of the continuous backup. Without `read_all`, no key is needed, and few segments are read."""
    location, history = past.location, past.histories.current[0]
    chains = past.furthest(history) or [chain for chain in past.chains if chain.base == history.tip]
    if read_all:
        with past:
            state = past.find(None)
            for _ in past.rows(state) if state.chain else ():
                pass
    else:
        past.check_uncovered_chains(history, reads_tip=False)
    for note in stranded_notes(past.histories):
        print(note)
    if not chains:
        if max_lag:
            raise CommandError("no changes follow the newest backup; is `backup take --continuous` running?")
        return
    chain = max(chains, key=lambda chain: (chain.reach, chain.until))
    if chain.reach < chain.last:
        raise CommandError(f"the changes after revision {chain.reach} are incomplete; take a backup")
    last = chain.segments[-1]
    verify(last, location.read(last.path), location.address_of(last.path))
    times = _complete_times(past, history, chain)
    latest_credible = time.time() + (max_lag or math.inf)
    until = max((one for one in times if one <= latest_credible), default=min(times))
    if until > latest_credible:
        raise CommandError(
            f"the changes are dated {format_time(until)}, ahead of this machine's clock, so their lag is unknown: "
            "correct this clock or that of the backup job"
        )
    lag = format_duration(max(0, int(time.time() - until)) * SECOND)
    text = f"the changes reach revision {chain.last}, and are complete up to {format_time(until)}, a lag of {lag}"
    if max_lag and time.time() - until > max_lag:
        raise CommandError(text)
    print(text)


def _complete_times(past: Past, history: History, furthest: Chain) -> list[float]:
    """Return the Unix times up to which the tip and the chains of `history` each claim to have every write."""
    chains, tip = past.chains_of(history), history.tip
    # A chain that is still catching up has no time of its own. Otherwise one with fewer revisions ended earlier,
    # whatever its clock said.
    least = furthest.last if furthest.until else 0
    taken_at = min((chain.since for chain in chains if chain.base == tip), default=tip.backup.taken_at)
    return [taken_at, *(chain.until for chain in chains if chain.until and chain.reach == chain.last >= least)]


@clean_up_on_signal()
def _restore(call: Call, words: tuple[str, ...], identity: Path | None, candidate: str, **flags: Any) -> None:
    if len(words) != 1:
        raise UsageError("backup restore takes one argument: a backup directory, URL or file")
    if file := single_file(words[0]):
        if candidate:
            raise bad_arguments("--candidate selects a backup in a location: remove it, or name the location")
        _restore_file(call, *file, identity, **flags)
        return
    location = open_location(words[0])
    with Past(location, identity, progress=ProgressPrinter()) as past:
        state = find_state(past, None, candidate)
        histories, newest = past.histories, state.entry.backup
        if past.chains:
            print_status(f"the newest state is {state}")
        if state.chain is not None:
            require_identity(newest.name, identity)
            with past.file(state) as snapshot:
                restore_snapshot(call, (str(snapshot),), raises_term=True, backup_revision=newest.revision, **flags)
            if not flags["bump_revision"]:
                print_status(_WATCH_WARNING)
            return
    try:
        _restore_file(call, location, newest.name, identity, newest, **flags)
    except DamagedBackupError as error:
        intact = newest_intact(fallbacks(histories, newest), identity, ProgressPrinter())
        if intact is None:
            raise CommandError(f"{newest} is damaged ({error}), and its history has no intact backup") from None
        raise CommandError(
            f"{newest} is damaged ({error}). The newest intact backup is {intact}, {_age(intact)} old: "
            "restore all members from that file"
        ) from None


def _restore_file(
    call: Call, location: Location, file_name: str, identity: Path | None, expected: Backup | None = None, **flags: Any
) -> None:
    """Restore one file. If `expected` is given, the contents must match it, and damage raises DamagedBackupError."""
    print_status(f"restoring {location.address_of(file_name)}")
    require_identity(file_name, identity)
    with plaintext(location, file_name, identity, progress=ProgressPrinter()) as snapshot:
        try:
            if expected is not None:
                check_name(expected, newest_revision_in(snapshot))
            restore_snapshot(call, (str(snapshot),), raises_term=True, **flags)
        except StorageError:
            if expected is not None:  # The backup and the data dir fail with the same exception.
                verify_backup(expected, snapshot, ProgressPrinter())
            raise
        is_bumped = flags["bump_revision"] or is_folded(snapshot)
    if not is_bumped:
        print_status(_WATCH_WARNING)


BACKUP: Final = Command(
    "backup",
    help="Take, verify, prune and restore backups.",
    commands=[
        TAKE,
        Command(
            "list",
            _list,
            "LOCATION",
            roles=["input"],
            help="List the backups in LOCATION.",
        ),
        Command(
            "check",
            _check,
            "LOCATION",
            roles=["input"],
            help="Fail if the newest backup in LOCATION is missing, too old, truncated, ambiguous or from an "
            "unhealthy member. Intended for monitoring.",
            flags=[
                duration("max-age", "Maximum age of the newest backup.", 26 * 3600.0),
                duration("max-lag", "Also fail if a continuous backup is further behind than this, such as 5m."),
                boolean("read-all", "Read the newest backup and its changes completely, and verify them."),
                path("identity", "File with the age secret key, needed by --read-all for an encrypted backup."),
            ],
        ),
        Command(
            "accept",
            _accept,
            "LOCATION NAME",
            roles=["output"],
            help="Choose the history of the backup NAME as the one that LOCATION continues and restores. Deletes "
            "nothing.",
        ),
        PREPARE,
        copy_command("copy"),
        Command(
            "restore",
            _restore,
            "LOCATION|FILE",
            roles=["input"],
            help="Create a data dir from the newest backup in LOCATION, or from FILE. Accepts the flags of "
            "`dualmode snapshot restore`.",
            flags=[
                IDENTITY,
                text("candidate", "Name of the backup to restore if LOCATION has several candidates for the newest."),
                *restore_command().flags,
            ],
        ),
    ],
)
