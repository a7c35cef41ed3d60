"""Does: keeps what a data dir remembers from one start to the next: by which data dirs this member knows the others,
and whether --force-new-cluster has done its work."""

from __future__ import annotations

import secrets
from dataclasses import replace
from pathlib import Path
from typing import Final

from dualmode.errors import StorageError
from dualmode.member.replica.data_dir_record import new_record, read_record, write_record
from dualmode.member.replica.environment import RunBlocking, run_in_thread
from dualmode.peer.data_dir_identity import KnownDataDirs
from dualmode.runtime import log
from dualmode.runtime.waking import WakeUp

_log = log.get("member")
_RUN_BYTES: Final = 4


class DataDirTracker:
    """Of one member, from before its data dir is opened. `run` is its task."""

    def __init__(self, member_dir: Path, run_blocking: RunBlocking = run_in_thread) -> None:
        """Raises `StorageError`."""
        self._member_dir = member_dir
        self._run_blocking = run_blocking
        self._written = read_record(member_dir)
        self._record = self._written or new_record(None)
        self._wake = WakeUp()

    def is_to_force(self, has_flag: bool) -> bool:
        """Whether this start makes a new cluster of this member alone. A flag that stays in a unit file is done once:
        at further starts it would forget members that have joined since."""
        if has_flag and self._record.forced_new_cluster:
            _log.warning(
                "ignoring --force-new-cluster because it took effect at an earlier start: remove it from the "
                "configuration. To force a new cluster again, first start once without it"
            )
        return has_flag and not self._record.forced_new_cluster

    @property
    def is_fresh(self) -> bool:
        """Whether this is the first start on a data dir that was restored."""
        return self._record.is_fresh

    def begin(self, is_new: bool, has_joined: bool, has_force_flag: bool) -> KnownDataDirs:
        """The data dir is open. Durable when this returns; raises `StorageError`."""
        if is_new:
            self._record = new_record(None if has_joined else 0)
        self._record = replace(self._record, forced_new_cluster=has_force_flag, is_fresh=False)
        if self._record != self._written:
            write_record(self._member_dir, self._record)
        self._data_dirs = KnownDataDirs(
            self._record.own, secrets.token_hex(_RUN_BYTES), self._record.peers, self._wake.set
        )
        return self._data_dirs

    async def run(self) -> None:
        """Writes down what is learnt, until cancelled."""
        while True:
            await self._wake.wait()
            record = replace(self._record, peers=dict(self._data_dirs.known))
            try:
                await self._run_blocking(write_record, self._member_dir, record)
            except StorageError as error:  # a full disk, mostly: it is all written with the next change
                _log.warning(
                    "cannot save the data dir IDs of the other members; retrying at the next change",
                    error=str(error),
                )
