"""The owners of a member's `identity.json` and `epoch.json`: `StartRecord` during its start, then `DataDirTracker`."""

from __future__ import annotations

import secrets
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from dualmode.errors import StorageError
from dualmode.member.directory.data_dir_record import DataDirRecord, new_record, read_record, write_record
from dualmode.member.directory.epoch_record import read_epoch, write_epoch
from dualmode.member.replica.environment import RunBlocking, run_in_thread
from dualmode.peer.data_dir_identity import KnownDataDirs
from dualmode.peer.epoch import Epoch
from dualmode.runtime import conditions, log
from dualmode.runtime.conditions import Problem
from dualmode.runtime.waking import WakeUp

_log = log.get("member")
_RUN_BYTES: Final = 4
#: The values of `DataDir.begun_at` for the data directory of a new cluster, and for one of unknown origin.
_BEGUN_EMPTY: Final = 0
_BEGUN_UNKNOWN: Final = None


class StartRecord:
    """The record of a data directory that is about to be opened, and whether --force-new-cluster applies to it.

    The flag takes effect only once. If it stayed in a unit file, every restart would remove the members added since::

        start   has the flag   forces
        1       yes            yes
        2       yes            no, with a warning
        3       no             no, and the flag is rearmed
        4       yes            yes
    """

    def __init__(self, member_dir: Path, has_force_flag: bool) -> None:
        """Read the existing record, if any. Raises `StorageError`."""
        self._member_dir = member_dir
        self._has_force_flag = has_force_flag
        self._written = read_record(member_dir)
        self._record = self._written or new_record(_BEGUN_UNKNOWN)
        #: Whether this start forces a new single-member cluster.
        self.should_force = has_force_flag and not self._record.forced_new_cluster
        #: Whether this is the first start after a restore.
        self.is_fresh = self._record.is_fresh

    def handle_used_flag(self) -> None:
        """If the previous start had --force-new-cluster, warn that it is still set, or else durably rearm it.

        This cannot wait for `begin`, because data that needs the flag cannot be opened without it. Raises
        `StorageError`.
        """
        if not self._record.forced_new_cluster:
            return
        if not self._has_force_flag:
            self._record = self._written = replace(self._record, forced_new_cluster=False)
            write_record(self._member_dir, self._record)
            return
        _log.warning(
            "ignoring --force-new-cluster because it took effect at an earlier start, or was refused there: remove "
            "it from the configuration. To force a new cluster again, first start once without it"
        )
        evidence = "--force-new-cluster took effect at an earlier start, or was refused"
        remedy = "Remove it from the configuration. To force a new cluster again, first start once without it."
        conditions.hold(Problem.INEFFECTIVE_OPTION, evidence, remedy, "force-new-cluster")

    def begin(self, *, is_new: bool, has_joined: bool) -> DataDirTracker:
        """Durably record this start once the data directory is open, and return its tracker. Raises `StorageError`.

        `is_new` says that the directory was just created, and `has_joined` that this was for an existing cluster.
        """
        record = new_record(_BEGUN_UNKNOWN if has_joined else _BEGUN_EMPTY) if is_new else self._record
        record = replace(record, forced_new_cluster=self._has_force_flag, is_fresh=False)
        if record != self._written:
            write_record(self._member_dir, record)
        return DataDirTracker(self._member_dir, record, read_epoch(self._member_dir, record.own.id))


class DataDirTracker:
    """Saves the epoch of a running member, and the IDs of its peers' data directories."""

    def __init__(
        self, member_dir: Path, record: DataDirRecord, epoch: Epoch | None, run_blocking: RunBlocking = run_in_thread
    ) -> None:
        self._member_dir = member_dir
        self._record = record
        self._run_blocking = run_blocking
        self._wake = WakeUp()
        self._saving = trio.Lock()
        self.data_dirs = KnownDataDirs(record.own, secrets.token_hex(_RUN_BYTES), record.peers, self._wake.set, epoch)

    async def set_epoch(self, epoch: Epoch | None) -> None:
        """Save the member's epoch, and use it from now on."""
        if epoch == self.data_dirs.epoch:
            return
        try:
            await self._run_blocking(write_epoch, self._member_dir, self._record.own.id, epoch)
        except StorageError as error:
            _log.warning("cannot save the epoch; the next start will determine it again", error=str(error))
        self.data_dirs.epoch = epoch

    async def save(self) -> None:
        """Save the peers' data directory IDs. Raises `StorageError`."""
        async with self._saving:
            record = replace(self._record, peers=dict(self.data_dirs.known))
            await self._run_blocking(write_record, self._member_dir, record)

    async def run(self) -> None:
        """Save the peers' data directory IDs whenever they change, until cancelled."""
        while True:
            await self._wake.wait()
            try:
                await self.save()
            except StorageError as error:  # Usually a full disk. The next change saves everything.
                _log.warning(
                    "cannot save the data dir IDs of the other members; retrying at the next change",
                    error=str(error),
                )
