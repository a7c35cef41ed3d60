"""The check of a MANIFEST for the one kind of damage that RocksDB does not report.

The file consists of blocks of records, each with a checksum, a length and a type. Some types occur only in write-ahead
logs that are reused. If damage produces one of those, RocksDB loops forever, and its binding holds the GIL meanwhile.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final

from dualmode.storage.failures import corruption

_BLOCK_BYTES: Final = 32 * 1024
_HEADER: Final = struct.Struct("<4xHB")
_RECYCLABLE_TYPES: Final = frozenset((5, 6, 7, 8, 11, 131))


def check_record_types(directory: Path) -> None:
    """Raise `CorruptionError` if RocksDB would hang on the store's MANIFEST. Other damage is left to RocksDB."""
    name = (directory / "CURRENT").read_bytes().strip().decode("latin-1")
    for path in directory.glob("MANIFEST-*"):
        if path.name == name:
            with path.open("rb") as file:
                while block := file.read(_BLOCK_BYTES):
                    if _has_recyclable_record(block):
                        raise corruption(path, "a record has an impossible type")


def _has_recyclable_record(block: bytes) -> bool:
    offset = 0
    while offset + _HEADER.size <= len(block):
        length, record_type = _HEADER.unpack_from(block, offset)
        if record_type in _RECYCLABLE_TYPES:
            return True
        if length == record_type == 0:  # The rest of the block is padding.
            break
        offset += _HEADER.size + length
    return False
