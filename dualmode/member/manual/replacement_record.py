"""The file `member/replacing.json`: the identity whose removal --replace-lost-member has requested.

It exists from just before that request until the member is listed again. Without it, a member that is not listed cannot
tell its own unfinished replacement from a removal by the operator.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

from dualmode.config.option import Mode
from dualmode.datadir import claim
from dualmode.member.directory.data_dir_record import has_valid_checksum, with_checksum
from dualmode.peer.member import Member
from dualmode.runtime import log
from dualmode.runtime.directories import sync_directory, write_durably
from dualmode.storage.failures import classify

NAME: Final = "replacing.json"

_log = log.get("member")


class ReplacementRecord:
    """The record in one data directory. Its methods raise `StorageError` or `StartError` if that is not writable."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._path = data_dir / Mode.MEMBER / NAME

    def read(self, cluster_id: int) -> Member | None:
        """Return the member that is being replaced in that cluster. A damaged record proves nothing, and has none."""
        try:
            fields = json.loads(self._path.read_bytes())
            if not has_valid_checksum(fields):
                raise ValueError("it is damaged")
            return Member.from_json(fields["lost"]) if fields["clusterID"] == cluster_id else None
        except FileNotFoundError:
            return None
        except (OSError, ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError) as error:
            _log.warning("ignoring an unreadable file", path=str(self._path), error=str(error))
            return None

    def write(self, cluster_id: int, lost: Member) -> None:
        """Record durably that `lost` is about to be replaced."""
        claim(self._data_dir, Mode.MEMBER)
        try:
            write_durably(self._path, with_checksum({"clusterID": cluster_id, "lost": lost.to_json()}))
        except OSError as error:
            raise classify("write", self._path, error) from error

    def delete(self) -> None:
        """Delete the record durably, if there is one."""
        try:
            self._path.unlink()
            sync_directory(self._path.parent)
        except FileNotFoundError:
            pass
        except OSError as error:
            raise classify("delete", self._path, error) from error
