"""Describe the backups of a location, and its problems, for an operator. There is no I/O here."""

from __future__ import annotations

from dualmode.backups.format.listing import Backup, Listing, RecordedBackup
from dualmode.backups.format.names import SourceHealth
from dualmode.backups.locations.interface import CHANGES_FOLDER, shell_word
from dualmode.backups.planning.chains import Chain
from dualmode.backups.planning.expiry import stranded_chains
from dualmode.backups.planning.histories import DOUBTS, MAX_CLOCK_SKEW_SECONDS, Histories, History


def describe_empty(listing: Listing) -> str:
    """Say that a location has no backups, and name a file in it that may have been meant."""
    text = f"{listing.location} has no backups"
    if others := listing.other_snapshots:
        text += f", but {listing.location.address_of(others[-1])} may be a snapshot. To use it, name that file instead"
    return text


def describe_unencrypted(listing: Listing) -> str:
    """Return a warning about the backups that can be read without a key, or "" if there are none."""
    names = [backup.name for backup in listing.backups if not backup.is_encrypted]
    if not names:
        return ""
    which = names[0] if len(names) == 1 else f"{len(names)} backups, from {names[0]} to {names[-1]}"
    return (
        f"warning: encryption does not cover what {listing.location} already has: {which}. Those files and their "
        "changes can be read without a key until they are pruned or deleted"
    )


def describe_doubt(name: str, health: SourceHealth) -> str:
    """Return the problem with the backup `name`, whose member was isolated or corrupt."""
    return f"{name} replaces no older backup, because {DOUBTS[health]}. Repair the cluster, or add a healthy endpoint"


def describe(entry: RecordedBackup) -> str:
    """Return the revision and the cluster of a backup, and any doubt about it."""
    record = entry.record
    cluster = f" of cluster {record.cluster_id:x}" if record.cluster_id else ""
    return ", ".join(filter(None, (f"revision {record.revision}{cluster}", DOUBTS.get(record.health))))


def describe_end(history: History) -> str:
    """Describe the tip of a history, and how far its chains go beyond that."""
    changes = f", with changes up to revision {history.last_revision}" if history.later_segments else ""
    return describe(history.tip) + changes


def describe_chain(chain: Chain) -> str:
    """Return the words that name a chain whose backup is present."""
    assert chain.base is not None, "the chain is in a history"
    return f"the changes after {chain.base.backup.name} up to revision {chain.last}"


def command_for(chain: Chain, revision: int) -> str:
    """Return the command that chooses `revision` of `chain`, or its last one before a gap, whatever others have."""
    assert chain.base is not None, "the chain is in a history"
    backup, revision = chain.base.backup, min(revision, chain.reach)
    return f"`dualmode restore {shell_word(backup.location)} --to {revision} --candidate {backup.name}`"


def stranded_warnings(histories: Histories) -> list[str]:
    """Return a sentence for each chain that may have the only copy of a current history's lost data."""
    return [
        f"No backup is known to continue {describe_chain(chain)}; {command_for(chain, chain.last)} returns to them"
        for history in histories.current
        for chain in stranded_chains(histories, history)
    ]


def stranded_hints(histories: Histories) -> str:
    """Return the `stranded_warnings` as text to append to an error message."""
    return "".join(f". {warning}" for warning in stranded_warnings(histories))


def stranded_notes(histories: Histories) -> list[str]:
    """Return a line for each chain that pruning may keep for ever, with the ways to use it and to remove it."""
    lines = []
    for chain in (chain for history in histories.by_name.values() for chain in stranded_chains(histories, history)):
        first = chain.segments[0]
        files = histories.listing.location.address_of(f"{CHANGES_FOLDER}/{first.stem}_{first.chain_id}_*")
        if any(chain.is_in(history.name) for history in histories.current):
            advice = (
                f"If the cluster has lost them, run {command_for(chain, chain.last)}. If it has not, and this remains "
                "after the next backup"
            )
        else:
            advice = "A later history has replaced theirs. If you no longer need them"
        lines.append(f"Not pruned: no backup is known to continue {describe_chain(chain)}. {advice}, delete {files}")
    return lines


def problems_of(histories: Histories, now: float, name: str = "") -> list[str]:
    """Return what needs an operator. `name` is the backup that was just taken, by default the latest by time."""
    location, problems = histories.listing.location, []
    accept = f"`dualmode backup accept {shell_word(location)} NAME`"
    if len(histories.current) > 1:
        tips = " and ".join(f"{one.tip.backup.name} ({describe_end(one)})" for one in histories.current)
        problems.append(
            f"{location} has {len(histories.current)} histories that do not continue each other, ending at {tips}. If "
            f"the cluster has lost its data, restore it. Otherwise, choose the history to continue with {accept}"
            + stranded_hints(histories)
        )
    if ahead := [entry.backup.name for history in histories.current for entry in histories.dated_ahead(history, now)]:
        problems.append(
            f"{ahead[-1]} is dated ahead of this machine's clock, so no backups are deleted. Correct the clock. "
            f"If it is right, run {accept} with that name"
        )
    past = [entry for entry in histories.entries if entry.backup.taken_at <= now + MAX_CLOCK_SKEW_SECONDS]
    # Without a name, the check is about the backup that a restore would choose, which is in a current history.
    if not name:
        past = [entry for entry in past if histories.by_name[entry.record.history] in histories.current]
    for backup, record in [entry for entry in past if name in ("", entry.backup.name)][-1:]:
        # A continuous backup that has gone on since has the writes that an isolated member may have lacked.
        chains = (chain for chain in histories.chains if chain.is_in(record.history))
        is_overtaken = any(chain.until >= backup.taken_at and chain.last >= record.revision for chain in chains)
        is_harmless = record.health is SourceHealth.ISOLATED and is_overtaken and not name
        if record.health in DOUBTS and not is_harmless:
            problems.append(describe_doubt(backup.name, record.health))
    return problems


def describe_histories(histories: Histories) -> list[str]:
    """Return the lines that explain the histories in `notes_of`, if it names any."""
    if len(histories.by_name) <= 1:
        return []
    lines = ["A history is a series of backups that continue each other. A restore or a wipe begins a new one."]
    if len(histories.current) < len(histories.by_name):
        lines.append("A restore uses a replaced history only if you name one of its points with --to.")
    return lines


def notes_of(histories: Histories) -> dict[Backup, str]:
    """Return every backup, sorted by time, with a remark that may be empty."""
    numbers = {name: number for number, name in enumerate(histories.by_name, 1)}
    notes, has_encrypted = {}, any(backup.is_encrypted for backup, _ in histories.entries)
    for backup, record in histories.entries:
        state = "" if histories.by_name[record.history] in histories.current else " (replaced)"
        history = f"history {numbers[record.history]}{state}" if len(numbers) > 1 else ""
        origin = "prepared" if record.is_prepared else DOUBTS.get(record.health)
        readable = "not encrypted" if has_encrypted and not backup.is_encrypted else ""
        notes[backup] = ", ".join(filter(None, (history, origin, readable)))
    return notes
