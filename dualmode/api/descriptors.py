"""Load the package's descriptor set into a private descriptor pool.

Generated code would register etcd's names in protobuf's default pool, where they would clash with another etcd client
in the same process. It would also be tied to the protobuf version that generated it. A private pool has neither
problem, and its messages are the same C classes.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from google.protobuf.descriptor_pool import DescriptorPool

from dualmode.runtime.varints import read_varint

_PATH: Final = Path(__file__).with_name("descriptors.binpb")

#: A FileDescriptorSet is `repeated FileDescriptorProto file = 1`, so this tag precedes each file.
_FILE_TAG: Final = 0x0A


def _split(data: bytes) -> list[bytes]:
    """Split a FileDescriptorSet into its serialized files, without the cost of importing descriptor_pb2."""
    files = []
    position = 0
    while position < len(data):
        assert data[position] == _FILE_TAG, "descriptors.binpb is no FileDescriptorSet"
        length, position = read_varint(data, position + 1)
        files.append(data[position : position + length])
        position += length
    return files


def _load() -> Any:
    pool: Any = DescriptorPool()
    for file in _split(_PATH.read_bytes()):
        pool.AddSerializedFile(file)
    return pool


#: Typed as Any, because the stubs for descriptors differ between protobuf releases.
POOL: Final[Any] = _load()
