"""The reasons why a backup cannot be used, which call for different remedies."""

from __future__ import annotations

from dualmode.errors import DualmodeError, StorageError


class LocationError(StorageError):
    """The directory or bucket cannot be reached or used, so nothing is known about the backups in it."""


class DiskFullError(LocationError):
    """The disk with the number `device` lacks `missing_bytes` for a file and for the space that backups leave free."""

    def __init__(self, message: str, device: int, missing_bytes: int) -> None:
        super().__init__(message)
        self.device = device
        self.missing_bytes = missing_bytes


class MissingSourceError(LocationError):
    """The named file or directory does not exist, which never counts as a location without backups."""


class NoBackupsError(StorageError):
    """The location was listed, and it does not have the requested backup."""


class AmbiguousBackupsError(StorageError):
    """Several backups could be the newest, or the newest is doubtful, so an operator must choose."""


class DamagedBackupError(StorageError):
    """A backup is truncated, corrupt or not what its name declares."""

    def __init__(self, message: str, alternative: str = "") -> None:
        super().__init__(message)
        #: The name of the backup that the message recommends instead, if any.
        self.alternative = alternative


class WrongKeyError(DualmodeError):
    """The backup is encrypted, and no key that decrypts it was given. The file itself may be intact."""


class MissingKeyError(WrongKeyError):
    """The backup is encrypted, and no key at all was given."""


class CheckFailedError(StorageError):
    """A restore of the newest state would fail, or lose more than is allowed."""


class UnrestorablePointError(StorageError):
    """No backup has the state at the requested point in the past."""


class CutOffError(StorageError):
    """A member has no quorum although another one has, so its snapshot would be out of date."""


class BrokenChainError(DualmodeError):
    """A continuous backup cannot be sure that the cluster's next changes continue those that it has recorded."""


class CompactedReadError(BrokenChainError):
    """The cluster has compacted the revision at which a continuous backup compares its past."""
