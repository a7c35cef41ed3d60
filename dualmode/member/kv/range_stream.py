"""RangeStream (etcd 3.7): a range response in chunks of bounded size, all from one revision.

Merged, the chunks equal the RangeResponse that Range would have returned at the start. The last chunk has the header,
`more` and `count`, so a watch from the next revision misses nothing. Other requests are served between chunks, and a
slow client ties up only one chunk of memory.
"""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb
from dualmode.errors import Code, fixed_error
from dualmode.member.kv import checks
from dualmode.member.kv.large_responses import LargeResponses, stream_response
from dualmode.member.replica.replica import Replica
from dualmode.member.state.kv import ranges
from dualmode.rpc.calls import Kind, Method, ServerStream
from dualmode.rpc.decode import decode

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


class RangeStream:
    """The handler of `etcdserverpb.KV/RangeStream`."""

    def __init__(self, replica: Replica, large_responses: LargeResponses) -> None:
        self._replica = replica
        self._large_responses = large_responses

    def methods(self) -> list[Method]:
        """Return the handler's entry for the method table."""
        pb = etcdserverpb
        kind = Kind.SERVER_STREAM
        return [
            Method("etcdserverpb.KV", "RangeStream", kind, pb.RangeRequest, pb.RangeStreamResponse, self.range_stream)
        ]

    async def range_stream(self, stream: ServerStream) -> None:
        """Stream a range. The read is linearizable unless the request asks for a serializable one."""
        request = decode(etcdserverpb.RangeRequest, await stream.receive() or b"")
        check(request)
        if not request.serializable:
            await self._replica.pending.wait_until_readable()
        if request.count_only:
            await stream.send(stream_response(await self._large_responses.count(stream, request)))
        else:
            await self._large_responses.stream(stream, request)
