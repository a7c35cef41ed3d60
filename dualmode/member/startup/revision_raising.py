"""Raise the revision of a forced cluster above those that its lost writes may have had, and mark it as compacted.

A client that has seen a lost revision then finds it compacted, and a comparison with it is false. The log has no entry
for this step, which etcd and earlier releases could not apply. A log snapshot follows it instead, so that every member
that joins receives the store.

The file `member/revision-due` precedes the forcing, and is deleted once the raised store is durable. Whichever start
finds it completes the step, with or without --force-new-cluster. Repeating the step only raises the revision further.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from dualmode.config.settings import MemberSettings
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.directory.open_member import OpenMember
from dualmode.member.directory.vote_floor import unused_term
from dualmode.member.log_replay import apply_log
from dualmode.member.startup.replay_preview import preview_replay
from dualmode.peer.codec import encode_conf_state
from dualmode.raft import HardState
from dualmode.runtime import log, systemd
from dualmode.runtime.directories import sync_directory, write_durably
from dualmode.storage.failures import classify
from dualmode.storage.mvcc.skipping import skip_to

NAME: Final = "revision-due"

_log = log.get("member")


def require(member_dir: Path) -> None:
    """Record that the forcing which follows may lose writes. Raises `StorageError`."""
    try:
        write_durably(member_dir / NAME, "")
    except OSError as error:
        raise classify("write", member_dir / NAME, error) from error


def is_due(member_dir: Path) -> bool:
    """Return whether `require` was called, and `complete` has not finished since."""
    return (member_dir / NAME).exists()


def complete(settings: MemberSettings, opened: OpenMember) -> None:
    """Raise the revision that is due, before the member runs. Raises `StorageError`."""
    path, replayed = settings.member_dir / NAME, preview_replay(opened, settings.core.max_learners)
    # Otherwise the forcing was interrupted and then withdrawn, so the store must stay equal to those of the others.
    if [member.id for member in replayed.membership.members()] == [opened.member_id] and not replayed.uncommitted:
        with systemd.long_work():
            _raise_revision(settings, opened)
    try:
        path.unlink()
        sync_directory(path.parent)
    except OSError as error:
        raise classify("delete", path, error) from error


def _raise_revision(settings: MemberSettings, opened: OpenMember) -> None:
    from dualmode.backups.planning.revisions import new_revision  # deferred: few starts need it

    store, storage = opened.store, opened.raft_storage
    apply_log(opened, settings.core, lambda index: None)
    store.backend.flush()  # The log may record a snapshot only once the store has reached it.
    base = LogSnapshot(store.applied_index, store.applied_term, opened.conf_state)
    # The lost members may have shown clients later terms too, and Patroni rejects a cluster whose term has gone back.
    hard_state = HardState(unused_term(storage.initial_state()[0].term, time.time()), 0, base.index)
    opened.wal.append([], hard_state)
    opened.wal.save_snapshot(base.index, base.term, encode_conf_state(base.conf_state))
    last_revision = store.revision
    skip_to(store, new_revision([last_revision], time.time()))
    store.begin_batch()
    store.compact(store.revision)
    base.write(store)
    store.end_batch(base.index, base.term)
    store.backend.flush()
    if base.index > opened.log_snapshot.index:
        storage.create_snapshot(base.index, base.conf_state, b"")
        storage.compact(base.index)
    storage.set_hard_state(hard_state)
    storage.set_applied_conf_state(base.conf_state)
    opened.log_snapshot = base
    _log.warning(
        "raised the revision and compacted the history, because later writes may be lost",
        last_revision=last_revision,
        revision=store.revision,
    )
