"""The reading of a member's watch responses within the proxy's memory budget.

A response is *gathered*, with its earlier fragments, if the budget has room for it. Any number of clients can then
share it. Otherwise it is *relayed* a few events at a time, at the pace of a single client (`relay.py`).

A member produces a large response as its own memory allows, and the streams that wait here may hold all of that. So
gathering must never be the only way forward. All gathered responses use one share, which leaves the pool's reserve
free, and a response is relayed once it has waited for `GATHER_WAIT_SECONDS`. A relay claims only events that have begun
to arrive, which the member can always finish, and holds no claim while it waits for another.

A wait for memory blocks the whole stream, so a stream with several clients never waits. It discards the response, whose
clients wait for it on private streams.
"""

from __future__ import annotations

from typing import Final

import trio
from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.errors import Code, RpcError
from dualmode.proxy.sharing.dispatcher import ResponseDispatcher
from dualmode.proxy.sharing.metered_input import READ_AHEAD_BYTES, MeteredInput
from dualmode.proxy.sharing.relay import Relays
from dualmode.rpc.grpc.framing import PREFIX_BYTES
from dualmode.rpc.large_response import READER_TIMEOUT_SECONDS
from dualmode.runtime.memory_budget import Account
from dualmode.runtime.size_classes import UNLIMITED
from dualmode.runtime.varints import read_varint

#: The parts of the memory limit that a gathered response and a single event may take. Parsing needs several times that.
GATHERED_DIVISOR: Final = 32
EVENT_DIVISOR: Final = 16
GATHER_WAIT_SECONDS: Final = 2.0
#: A response of up to this size never waits for memory.
SMALL_BYTES: Final = READ_AHEAD_BYTES
#: The events that are relayed in one event-loop iteration, unless a single one is larger.
STEP_BYTES: Final = 64 * 1024

#: The most that a field's tag and its length or number take.
_FIELD_START_BYTES: Final = 11
_LENGTH_DELIMITED: Final = 2
_EVENT_TAG: Final = 0x5A
_KV_TAG: Final = 0x12
_MOD_REVISION_TAG: Final = 0x18


class ResponseReader(MeteredInput):
    """A Watch call at a member. `gathered` is the account that all such calls of the process have in common."""

    def __init__(
        self, responses: ResponseDispatcher, relays: Relays, gathered: Account, connection: UpstreamConnection
    ) -> None:
        self._own = Account(gathered.budget, "upstream:relayed")
        super().__init__(connection, self._own.standing)
        self._responses = responses
        self._relays = relays
        self._gathered = gathered
        #: Covers the fragments that `responses` holds.
        self._fragments = gathered.responses.take(0)

    async def receive(self) -> bytes | None:
        """Return the next gathered message, which stays charged until the next call, and relay those before it.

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
        """Return the next message, or None after relaying it."""
        self._fragments.resize(self._responses.fragment_bytes)
        self.release()
        await self.fill(PREFIX_BYTES)
        if self.buffer[0]:
            raise DecodeError("it is compressed")
        size_bytes = int.from_bytes(self.buffer[1:PREFIX_BYTES], "big")
        self.skip(PREFIX_BYTES)
        if not self._relays.is_active and await self._may_gather(size_bytes):
            await self.fill(size_bytes)
            return self.take(size_bytes)
        with self.withholding():
            return await self._read_in_steps(size_bytes)

    async def _may_gather(self, size_bytes: int) -> bool:
        total_bytes = self._responses.fragment_bytes + size_bytes
        if total_bytes <= SMALL_BYTES:
            return True
        if total_bytes <= self._part_of_limit(GATHERED_DIVISOR):
            with trio.move_on_after(0 if self._relays.is_shared else GATHER_WAIT_SECONDS):
                await self.claim(self._gathered.responses, size_bytes)
                return True
            self.release()
        return False

    def _part_of_limit(self, divisor: int) -> int:
        return self._gathered.budget.limit_bytes // divisor or UNLIMITED

    async def _read_in_steps(self, size_bytes: int) -> bytes | None:
        """Relay a message. If the first step turns out to be a whole response, return that instead."""
        relays = self._relays
        start = await self._read_head(size_bytes)
        head, left_bytes = etcdserverpb.WatchResponse.FromString(start), size_bytes - len(start)
        if not left_bytes:
            relays.interrupt(RpcError(Code.UNAVAILABLE, "the endpoint has interrupted a fragmented watch response"))
            return start
        is_alone = not (head.fragment or relays.is_active or self._responses.fragment_bytes)
        relays.begin_message(head)
        self._fragments.resize(self._responses.fragment_bytes)
        while left_bytes and relays.is_wanted(head):
            await self._wait_for_client()
            step_bytes = await self._next_step_bytes(left_bytes)
            if step_bytes is None:
                relays.refuse(head, self._part_of_limit(EVENT_DIVISOR))
                break
            if not relays.is_active and not self._own.responses.has_room(step_bytes):
                relays.isolate_recipients(head, await self._peek_revision(step_bytes))
                if not relays.is_wanted(head):
                    break
            events = await self._read_events(step_bytes)
            if is_alone and not relays.is_active and len(start) + len(events) == size_bytes:
                return start + events
            left_bytes -= len(events)
            relays.forward(head, events, left_bytes)
            del events  # Nothing is charged for it during the next wait.
            self.release()
        await self.drop(left_bytes)
        return None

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

    async def _peek_revision(self, step_bytes: int) -> int:
        """Return the revision of the next event, or 0 if its key is too long to read past without a claim."""
        most_bytes = min(step_bytes, READ_AHEAD_BYTES)
        while not (revision := _first_revision(bytes(self.buffer[:most_bytes]))) and len(self.buffer) < most_bytes:
            await self.fill(len(self.buffer) + 1)
        return revision

    async def _read_events(self, step_bytes: int) -> bytes:
        await self.claim(self._own.responses, step_bytes)
        await self.fill(step_bytes)
        await trio.lowlevel.checkpoint()
        return self.take(step_bytes)

    async def _next_field_bytes(self, left_bytes: int) -> int:
        # Asking for more than the field has could wait for an event that the member has yet to produce.
        for count in range(2, min(_FIELD_START_BYTES, left_bytes) + 1):
            await self.fill(count)
            if (size_bytes := _end_of_field(bytes(self.buffer[:count]), 0)) <= left_bytes:
                return size_bytes
        raise DecodeError("it ends inside a field")

    async def _wait_for_client(self) -> None:
        """Wait until the client of a relay has read most of its output, and end its stream if it has stopped."""
        while (client := self._relays.client) is not None:
            unsent_bytes = client.unsent_bytes
            with trio.move_on_after(READER_TIMEOUT_SECONDS):
                await client.wait_for_capacity()
                return
            if client.unsent_bytes == unsent_bytes:
                reason = f"dualmode: the client has read nothing of a large response for {READER_TIMEOUT_SECONDS:.0f} s"
                self._relays.interrupt(RpcError(Code.UNAVAILABLE, reason))

    def cancel(self) -> None:
        super().cancel()
        self._fragments.release()


def malformed(cause: DecodeError) -> RpcError:
    """Return the error that ends the clients' streams after a response that cannot be parsed."""
    return RpcError(Code.INTERNAL, f"the endpoint sent a malformed watch response: {cause}")


def _first_revision(events: bytes) -> int:
    """Return `kv.mod_revision` from the start of serialized events, or 0 if they are cut off before it."""
    number = position = 0
    try:
        for tag in (_EVENT_TAG, _KV_TAG, _MOD_REVISION_TAG):
            while events[position] != tag:
                position = _end_of_field(events, position)
            number, position = read_varint(events, position + 1)
    except IndexError:
        return 0
    return number


def _end_of_field(data: bytes, position: int) -> int:
    """Return the offset after the field at `position`, or UNLIMITED if `data` does not tell."""
    try:
        number, after = read_varint(data, position + 1)
    except IndexError:
        return UNLIMITED
    return after + number if data[position] & 7 == _LENGTH_DELIMITED else after
