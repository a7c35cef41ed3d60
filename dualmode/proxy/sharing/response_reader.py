"""The reading of a member's watch responses within the proxy's memory budget.

A response is *gathered* in memory, with its earlier fragments, if the budget has room for it now. Otherwise it is
*spooled* a few events at a time (`spool.py`). Either way the member sends it once, however many clients receive it.
A response is also spooled if many watches would each need a copy of it, as they do when they resume together.

A member produces a large response as its own memory allows, and the streams that wait here may hold all of that. So
spooling must always be able to continue. All gathered responses use one share, which leaves the pool's reserve free.
Spooling claims only events that have begun to arrive, which the member can always finish, and holds no claim for a
response while it waits for another.

A wait for memory blocks the whole stream. Events for which a spool has room need their claim only briefly, so they may
use the pool's overdraft instead of waiting for slow clients.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

import trio
from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb
from dualmode.client.status import CallError
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.errors import Code, RpcError
from dualmode.proxy.sharing.metered_input import READ_AHEAD_BYTES, MeteredInput
from dualmode.proxy.sharing.multiplexer import WatchMultiplexer
from dualmode.proxy.sharing.parsed_response import ParsedResponse
from dualmode.proxy.sharing.spool import Spool, SpoolSpace
from dualmode.proxy.sharing.spooled_delivery import Refusals, SpooledDelivery
from dualmode.proxy.sharing.spooled_response import STEP_BYTES, SpooledResponse, Step
from dualmode.rpc.grpc.framing import PREFIX_BYTES
from dualmode.runtime.memory_budget import Account
from dualmode.runtime.size_classes import UNLIMITED
from dualmode.runtime.wire_format import field_at

#: The parts of the memory limit that a gathered response and a single event may take. Parsing needs several times that.
GATHERED_DIVISOR: Final = 32
EVENT_DIVISOR: Final = 16
#: A response of up to this size never waits for memory.
SMALL_BYTES: Final = READ_AHEAD_BYTES

#: The most that a field's tag and its length or number take.
_FIELD_START_BYTES: Final = 11
_EVENT_TAG: Final = 0x5A


@dataclass(frozen=True, slots=True)
class ReaderResources:
    """What all response readers of a process have in common. `gathered` pays for the gathered responses."""

    gathered: Account
    space: SpoolSpace
    refusals: Refusals = field(default_factory=Refusals)


class ResponseReader(MeteredInput):
    """The Watch call at a member that carries `watches`. A `head` is a member's message without its events."""

    def __init__(self, watches: WatchMultiplexer, resources: ReaderResources, connection: UpstreamConnection) -> None:
        self._gathered = gathered = resources.gathered
        self._own = Account(gathered.budget, "upstream:spooled")
        super().__init__(connection, self._own.standing)
        self._watches = watches
        self._responses = watches.responses
        self._resources = resources
        #: Covers the fragments that the dispatcher holds.
        self._fragments = gathered.responses.take(0)

    async def receive(self) -> bytes | None:
        """Return the next gathered message, which stays charged until the next call, and spool those before it.

        Returns None if the call ended with OK. Raises CallError if it failed, and RpcError if it cannot continue.
        """
        try:
            while (message := await self._read_message()) is None:
                pass
        except EOFError:
            return None
        except DecodeError as cause:
            raise malformed(cause) from None
        await trio.lowlevel.checkpoint_if_cancelled()
        return message

    async def _read_message(self) -> bytes | None:
        """Return the next message, or None after spooling the response that it belongs to."""
        self._fragments.resize(self._responses.fragment_bytes)
        self.release()
        size_bytes = await self._read_prefix()
        if await self._may_gather(size_bytes):
            await self.fill(size_bytes)
            return self.take(size_bytes)
        self.release()
        with self.withholding():
            start = await self._read_head(size_bytes)
            head, left_bytes = etcdserverpb.WatchResponse.FromString(start), size_bytes - len(start)
            if not left_bytes:
                return start
            delivery = self._watches.begin_spooled(head, Spool(self._resources.space, self._own))
            if delivery is not None:
                try:
                    left_bytes = await self._spool_response(delivery, head, left_bytes)
                    self._watches.end_spooled()
                finally:
                    delivery.response.end_writing()
            await self.drop(left_bytes)
        return None

    async def _read_prefix(self) -> int:
        await self.fill(PREFIX_BYTES)
        if self.buffer[0]:
            raise DecodeError("it is compressed")
        size_bytes = int.from_bytes(self.buffer[1:PREFIX_BYTES], "big")
        self.skip(PREFIX_BYTES)
        return size_bytes

    async def _may_gather(self, size_bytes: int) -> bool:
        total_bytes, share = self._responses.fragment_bytes + size_bytes, self._gathered.responses
        if total_bytes <= SMALL_BYTES:
            return True
        if total_bytes > self._part_of_limit(GATHERED_DIVISOR) or not share.has_room(size_bytes):
            return False
        await self.claim(share, size_bytes)
        await self.fill(size_bytes)
        return (self._responses.copies_of(self._peek(size_bytes)) - 1) * total_bytes <= share.pool.limit_bytes // 2

    def _peek(self, size_bytes: int) -> etcdserverpb.WatchResponse:
        """Return the buffered message up to the end of its first event."""
        start, tag, end = bytes(self.buffer[: min(size_bytes, READ_AHEAD_BYTES)]), 0, 0
        while tag != _EVENT_TAG and end < len(start):
            tag, end = start[end], _end_of_field(start, end)
        with memoryview(self.buffer) as view:
            return etcdserverpb.WatchResponse.FromString(bytes(view[: min(end, size_bytes)]))

    def _part_of_limit(self, divisor: int) -> int:
        return self._gathered.budget.limit_bytes // divisor or UNLIMITED

    async def _spool_response(
        self, delivery: SpooledDelivery, head: etcdserverpb.WatchResponse, left_bytes: int
    ) -> int:
        """Spool a response until it is complete or no client needs it. Return what is left of its current message."""
        response, fragments = delivery.response, delivery.earlier_fragments
        while fragments:
            await response.append(*_split(fragments.pop(0)), 0)
            await self._make_room(delivery)
        self._fragments.resize(self._responses.fragment_bytes)
        while delivery.is_wanted and not response.is_complete:
            if not left_bytes:
                head, left_bytes = await self._read_next_fragment(head.watch_id)
            step_bytes = await self._next_step_bytes(left_bytes)
            if step_bytes is None:
                delivery.refuse(self._resources.refusals, self._part_of_limit(EVENT_DIVISOR))
                break
            left_bytes -= step_bytes
            await self._spool_step(response, head, step_bytes, left_bytes)
            await self._make_room(delivery)
        return left_bytes

    async def _make_room(self, delivery: SpooledDelivery) -> None:
        """Wait until the clients have read the window, if it is full and more events follow."""
        if delivery.response.spool.is_window_full and not delivery.response.is_complete:
            delivery.begin_early(self._resources.refusals)
            await delivery.response.free_window()

    async def _spool_step(
        self, response: SpooledResponse, head: etcdserverpb.WatchResponse, step_bytes: int, left_bytes: int
    ) -> None:
        share = self._own.responses
        try:
            if not share.has_room(step_bytes) and await response.spool.reserve(step_bytes):
                share.request_overdraft()
            await self.claim(share, step_bytes)
            await trio.lowlevel.checkpoint()
            await self.fill(step_bytes)
            await response.append(head, self._parse_step(self.take(step_bytes)), left_bytes)
        finally:
            self.release()
            share.end_overdraft()

    def _parse_step(self, data: bytes) -> Step:
        part = self._responses.parse(data)
        # Another proxy's padding sets no field, and a step may consist of nothing else.
        if [descriptor.name for descriptor, _ in part.ListFields()] not in (["events"], []):
            raise DecodeError("it has fields after its events")
        return Step.of(part)

    async def _read_next_fragment(self, watch_id: int) -> tuple[etcdserverpb.WatchResponse, int]:
        """Return the head of the next message, which must continue the response, and the size of its events."""
        size_bytes = await self._read_prefix()
        start = await self._read_head(size_bytes)
        head = etcdserverpb.WatchResponse.FromString(start)
        if head.watch_id != watch_id or len(start) == size_bytes:
            raise CallError(Code.UNAVAILABLE, "the endpoint has interrupted a fragmented watch response")
        return head, size_bytes - len(start)

    async def _read_head(self, size_bytes: int) -> bytes:
        """Return the fields before the events, which are the last ones in a member's response."""
        head = b""
        while left_bytes := size_bytes - len(head):
            field_bytes = await self._next_field_bytes(left_bytes)
            if self.buffer[0] == _EVENT_TAG:
                break
            if len(head) + field_bytes > READ_AHEAD_BYTES:
                raise DecodeError("its header is too large")
            await self.fill(field_bytes)
            head += self.take(field_bytes)
        return head

    async def _next_step_bytes(self, left_bytes: int) -> int | None:
        """Return the size of the next event and some that have arrived with it, or None if it can never fit."""
        end = await self._next_field_bytes(left_bytes)
        if end > self._part_of_limit(EVENT_DIVISOR):
            return None
        arrived = bytes(self.buffer[: min(STEP_BYTES, left_bytes)]) if end < STEP_BYTES else b""
        while (following := _end_of_field(arrived, end)) <= len(arrived):
            end = following
        return end

    async def _next_field_bytes(self, left_bytes: int) -> int:
        # Asking for more than the field has could wait for an event that the member has yet to produce.
        for count in range(2, min(_FIELD_START_BYTES, left_bytes) + 1):
            await self.fill(count)
            if (size_bytes := _end_of_field(bytes(self.buffer[:count]), 0)) <= left_bytes:
                return size_bytes
        raise DecodeError("it ends inside a field")

    def cancel(self) -> None:
        super().cancel()
        self._fragments.release()


def malformed(cause: DecodeError) -> RpcError:
    """Return the error that ends the clients' streams after a response that cannot be parsed."""
    return RpcError(Code.INTERNAL, f"the endpoint sent a malformed watch response: {cause}")


def _split(fragment: ParsedResponse) -> tuple[etcdserverpb.WatchResponse, Step]:
    """Return the head and the events of a gathered fragment."""
    head, part = map(etcdserverpb.WatchResponse.FromString, (fragment.head, fragment.shared.tail))
    head.fragment, part.fragment = True, False
    return head, Step.of(part)


def _end_of_field(data: bytes, position: int) -> int:
    """Return the offset after the field at `position`, or UNLIMITED if `data` does not tell."""
    try:
        return field_at(data, position)[2]
    except IndexError:
        return UNLIMITED
