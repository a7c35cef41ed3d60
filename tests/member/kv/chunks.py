"""Reads a RangeStream from a member, chunk by chunk."""

from collections.abc import Callable
from typing import Any

from dualmode.api import etcdserverpb as pb
from dualmode.member.server import MemberServer
from dualmode.rpc.calls import SEPARATE_MESSAGES
from dualmode.rpc.local_calls import LocalCall


class StreamedCall(LocalCall):
    """A call that collects the messages of a split response, and calls `after_each` after each one."""

    def __init__(self, after_each: Callable[[int], Any] | None = None) -> None:
        super().__init__()
        self._after_each = after_each
        self.messages: list[bytes] = []

    async def reply_large(self, size_bytes, chunks, turn) -> None:
        assert size_bytes == SEPARATE_MESSAGES
        for message in chunks:
            if message:
                self.messages.append(message)
                if self._after_each is not None:
                    await self._after_each(len(self.messages))
            await turn()
        self.reply(self.messages.pop())


async def read_chunks(member: MemberServer, request: Any, after_each: Any = None) -> list[Any]:
    """Return the RangeResponses of all chunks."""
    call = StreamedCall(after_each)
    member.services.kv.range_stream(call, request.SerializeToString())
    last = await call.result()
    return [pb.RangeStreamResponse.FromString(message).range_response for message in (*call.messages, last)]


def merged(chunks: list[Any]) -> Any:
    """Merge the chunks by concatenating their encodings, as protobuf defines."""
    return pb.RangeResponse.FromString(b"".join(chunk.SerializeToString() for chunk in chunks))
