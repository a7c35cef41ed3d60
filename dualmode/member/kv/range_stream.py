"""RangeStream (etcd 3.7): a range response in chunks of bounded size, all from one revision.

Merged, the chunks equal the RangeResponse that Range would have returned at the start. The last chunk has the header,
`more` and `count`, so a watch from the next revision misses nothing. Other requests are served between chunks, and a
slow client ties up only one chunk of memory. A range that Range would read inline is read the same way, as one chunk.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dualmode.api import etcdserverpb
from dualmode.errors import Code, fixed_error
from dualmode.member.kv import checks
from dualmode.member.kv.incremental import IncrementalRange
from dualmode.member.state.kv import ranges
from dualmode.runtime.varints import varint

_RANGE_RESPONSE_TAG: Final = b"\x0a"

_SORTED: Final = fixed_error(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
_FILTERED: Final = fixed_error(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")
_NONE, _ASCEND = 0, 1
_BY_KEY: Final = 0


def check(request: etcdserverpb.RangeRequest) -> None:
    """Raise the error that etcd returns for a RangeRequest that it does not stream.

    A sort target without a sort order is accepted, and sorts in ascending order as it does for Range.
    """
    checks.check_range(request)
    if request.sort_order != _NONE and (request.sort_order != _ASCEND or request.sort_target != _BY_KEY):
        raise _SORTED
    if ranges.is_filtered(request):
        raise _FILTERED


def message_of(part: bytes) -> bytes:
    """Wrap a serialized RangeResponse, or a part of one, in a RangeStreamResponse."""
    return _RANGE_RESPONSE_TAG + varint(len(part)) + part


def messages_of(response: IncrementalRange) -> Iterator[bytes]:
    """Yield a RangeStreamResponse, or b"", for each step of reading `response`.

    The last records are held back for the message with the header. Kubernetes stops reading when it has as many keys
    as its limit, and takes the revision and the count from that message.
    """
    unsent = b""
    for records in response.records():
        if records and unsent:
            yield message_of(unsent)
        else:
            yield b""
        unsent = records or unsent
    yield message_of(response.header_field + unsent + response.ending())
