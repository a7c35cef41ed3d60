"""Decide whether --force-new-cluster may take effect, record it, and describe data that is not open."""

from __future__ import annotations

import secrets
from dataclasses import replace

from dualmode.api import etcdserverpb
from dualmode.config.settings import MemberSettings
from dualmode.member.cluster.admission import name_order
from dualmode.member.replica import store_directories
from dualmode.member.replica.data_dir_record import new_record, read_record, write_record
from dualmode.member.replica.start_checks import StoredState
from dualmode.member.unattended.progress_record import read_progress, replace_progress
from dualmode.member.unattended.reports import Forcing, LogEnd, Report, State, Survey
from dualmode.raft import Entry, EntryType, decode_change


def inspect_data(settings: MemberSettings, empty: Report) -> Report:
    """Return the report on the data with which a forced cluster would begin, without opening it for writing.

    The caller holds the lock on the directory. Raises `StorageError` or `StartError` if no cluster can be forced on it.
    """
    return _inspect(settings, empty)[0]


def save_record(settings: MemberSettings, empty: Report, accepted: LogEnd) -> None:
    """Record that a new cluster is about to be forced, in place of logs up to `accepted`. Raises like `inspect_data`.

    This precedes the forcing, so that no crash leaves a forced cluster without its record. `Evidence` drops the record
    if the forcing did not happen, and a second attempt keeps the first one's log end in `Forcing.earlier`.
    """
    set_flag_used(settings, False)  # This also gives a data directory of an earlier release its ID.
    own, known_ids = _inspect(settings, empty)
    removed, log_end = frozenset(known_ids - {own.member_id}), max(own.log_end, accepted)
    if own.forcing and (own.forcing.removed, own.forcing.log_end) == (removed, log_end):
        return  # A start that keeps failing must not add a record each time.
    forcing = Forcing(removed, log_end, own.forcing, secrets.token_hex(8), own.member_id)
    progress = read_progress(settings.member_dir, own.data_identity)
    replace_progress(settings.member_dir, own.data_identity, replace(progress, pair=None, forcing=forcing))


def _inspect(settings: MemberSettings, empty: Report) -> tuple[Report, set[int]]:
    """Return the report on the data, and all member IDs that its store or its log names."""
    record = read_record(settings.member_dir)
    stored = StoredState.read(store_directories.select(settings.member_dir, settings.wal_dir))
    recovered = stored.read_log(settings.wal_dir)
    metadata = etcdserverpb.Metadata.FromString(recovered.metadata)
    last_term = recovered.entries[-1].term if recovered.entries else recovered.snapshot_term
    is_complete = recovered.lost_end is None and recovered.last_index >= stored.applied_index
    report = replace(
        empty,
        state=State.STARTING if is_complete else State.DAMAGED,
        has_lost_log_end=not is_complete,
        cluster_id=metadata.ClusterID,
        member_id=metadata.NodeID,
        term=recovered.hard_state[0] if recovered.hard_state else 0,
        log_end=max(LogEnd(last_term, recovered.last_index), LogEnd(stored.applied_term, stored.applied_index)),
        applied_index=stored.applied_index,
        members=stored.members,
        removed=frozenset(stored.removed_ids),
        data_dirs={**record.peers, metadata.NodeID: record.own.id} if record else {},
    )
    known_ids = {*stored.removed_ids, *(member.id for member in stored.members)}
    for one in recovered.entries:
        if one.type != EntryType.NORMAL:
            change = decode_change(Entry(EntryType(one.type), one.term, one.index, one.data))
            known_ids.update(single.node_id for single in change.as_v2().changes)
    return replace(report, forcing=read_progress(settings.member_dir, report.data_identity).forcing), known_ids


def is_flag_pending(settings: MemberSettings) -> bool:
    """Return whether --force-new-cluster is set and has not been used. Raises `StorageError`."""
    record = read_record(settings.member_dir)
    return settings.cluster.force_new_cluster and not (record and record.forced_new_cluster)


def set_flag_used(settings: MemberSettings, is_used: bool) -> None:
    """Record whether --force-new-cluster counts as used. Raises `StorageError`."""
    record = read_record(settings.member_dir) or new_record(None)
    write_record(settings.member_dir, replace(record, forced_new_cluster=is_used))


def survivors(own: Report, survey: Survey) -> list[Report]:
    """Return the reports of the other members on which this cluster could be forced, with the longest log first."""
    others = (report for report in survey.reports if report.is_forceable and report.shares_history(own))
    current = (report for report in others if not own.has_left_behind(report))
    return sorted(current, key=lambda report: report.log_end, reverse=True)


def better_survivor(own: Report, survey: Survey) -> Report | None:
    """Return the member on which the cluster should be forced instead, if one is visible.

    That is the one with the longest log. Of equal members that were all given the flag, it is the first by name.
    """
    for report in survivors(own, survey):
        is_preferred = report.is_forcing and report.log_end == own.log_end
        if report.log_end > own.log_end or report.has_left_behind(own):
            return report
        if is_preferred and name_order(report.name) < name_order(own.name):
            return report
    return None
