"""Load the descriptors of the .proto files into a private descriptor pool.

Generated code would register etcd's names in protobuf's default pool, where they would clash with another etcd client
in the same process. It would also be tied to the protobuf version that generated it. A private pool has neither
problem, and its messages are the same C classes.
"""

from __future__ import annotations

from base64 import b64decode
from typing import Any, Final

from google.protobuf.descriptor_pool import DescriptorPool

from dualmode.api.descriptor_data import FILES


def _load() -> Any:
    pool: Any = DescriptorPool()
    for file in FILES:
        pool.AddSerializedFile(b64decode(file))
    return pool


#: Typed as Any, because the stubs for descriptors differ between protobuf releases.
POOL: Final[Any] = _load()
