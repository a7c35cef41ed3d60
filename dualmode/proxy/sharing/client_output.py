"""The output of one client's watch stream, in which spooled responses take their turn.

Nothing may interrupt a message or the fragments of a response. So while a task sends a spooled response, later output
waits behind it. That output counts as unsent, so the client's watches are paused if there is too much of it. They are
paused sooner if memory is short, because no connection can refuse or drop output that it has not been given yet.

The task sends a part only when the previous one has left, and parts shrink as the pool `responses` fills. Hundreds of
slow clients therefore leave the pool's reserve to others.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Final

import trio

from dualmode import limits
from dualmode.errors import Code, RpcError
from dualmode.proxy.observability.containment import contained
from dualmode.proxy.sharing.spooled_response import STEP_BYTES, Position, SpooledResponse
from dualmode.rpc.calls import ServerStream
from dualmode.rpc.grpc.framing import SharedMessage
from dualmode.rpc.large_response import READER_TIMEOUT_SECONDS
from dualmode.runtime.memory_budget import Account, MemoryBudget, Share
from dualmode.runtime.waking import Signal

#: A part takes this fraction of the pool's free memory, within these bounds.
_FREE_DIVISOR: Final = 8
_LEAST_PART_BYTES: Final = 8 * 1024
_MOST_PART_BYTES: Final = 256 * 1024
#: A client with this many spooled responses to read counts as not reading, so it keeps no more of them on disk.
_QUEUED_RESPONSES: Final = 16
#: The memory that one entry of `_Turn.held` takes, even if other clients hold the same bytes.
_ENTRY_BYTES: Final = 352
#: How often to check whether a client has read some of a part. Its connection reports only the end of the part.
_READ_CHECK_SECONDS: Final = 1.0


@dataclass(slots=True)
class _Turn:
    """The client's positions in one response, and the output behind them with the functions that send it."""

    positions: list[Position]
    held: list[tuple[bytes, Callable[[], object]]] = field(default_factory=list)


class ClientOutput:
    """The `watch_state.WatchClient` of a client's stream. `close` must be called in the end.

    `on_drained` is called when `unsent_bytes` may have fallen.
    """

    def __init__(
        self,
        stream: ServerStream,
        budget: MemoryBudget,
        start_task: Callable[[Callable[[], Awaitable[None]]], None],
        on_drained: Callable[[], None],
    ) -> None:
        self._stream = stream
        self._budget = budget
        self._start_task = start_task
        self._on_drained = on_drained
        #: The task runs while this is not empty.
        self._turns: deque[_Turn] = deque()
        self._held_bytes = 0
        self._scope: trio.CancelScope | None = None
        self._changed = Signal()
        stream.on_drained(self._note_drained)

    @cached_property
    def _share(self) -> Share:
        return Account(self._budget, "upstream:output").responses

    @property
    def unsent_bytes(self) -> int:
        if not self._turns:
            return self._stream.unsent_bytes
        if self._holds_scarce_memory:
            return self._held_bytes + limits.WATCH_STREAM_UNSENT_BYTES
        return self._held_bytes + len(self._turns) * (limits.WATCH_STREAM_UNSENT_BYTES // _QUEUED_RESPONSES + 1)

    @property
    def _holds_scarce_memory(self) -> bool:
        pool = self._budget.responses
        if pool.used_bytes < pool.limit_bytes * 3 // 2:  # The parts alone can fill the pool up to its limit.
            return False
        return self._held_bytes + _ENTRY_BYTES * sum(len(turn.held) for turn in self._turns) > pool.allowance_bytes

    def send_now(self, message: bytes) -> None:
        if self._turns:
            self._hold(message, partial(self._stream.send_now, message))
        else:
            self._stream.send_now(message)

    def send_frames(self, data: bytes, count: int) -> None:
        if self._turns:
            self._hold(data, partial(self._stream.send_frames, data, count))
        else:
            self._stream.send_frames(data, count)

    def send_shared(self, message: SharedMessage, middle: bytes) -> bool:
        if not self._turns:
            return self._stream.send_shared(message, middle)
        self._hold(message.tail, partial(self._stream.send_shared, message, middle))
        return False

    def send_spooled(self, response: SpooledResponse, floors: dict[int, int]) -> None:
        if not self._stream.is_open:
            return
        if not self._turns:
            self._scope = trio.CancelScope()
            self._start_task(partial(self._run, self._scope))
        self._turns.append(_Turn([Position(response, watch_id, floor) for watch_id, floor in floors.items()]))

    def end(self, error: RpcError | None = None) -> None:
        self._stream.end(error)
        self.close()

    def close(self) -> None:
        """Discard the output that has not been sent, because the stream is ending."""
        if self._scope is not None:
            self._scope.cancel()
        while self._turns:
            self._pop()

    def _hold(self, data: bytes, send: Callable[[], object]) -> None:
        self._turns[-1].held.append((data, send))
        self._held_bytes += len(data)
        self._share.pin(data)
        self._share.change(_ENTRY_BYTES)

    def _pop(self) -> _Turn:
        turn = self._turns.popleft()
        for position in turn.positions:
            position.close()
        for data, _ in turn.held:
            self._held_bytes -= len(data)
            self._share.unpin(data)
        self._share.change(-_ENTRY_BYTES * len(turn.held))
        return turn

    def _note_drained(self) -> None:
        if self._turns:
            self._changed.set()
        else:
            self._on_drained()

    async def _run(self, scope: trio.CancelScope) -> None:
        with scope:
            problem = "of an internal error in the proxy"
            with contained():
                try:
                    await self._send_turns()
                except trio.TooSlowError:
                    problem = f"the client has read nothing of a large response for {READER_TIMEOUT_SECONDS:.0f} s"
                except OSError as error:
                    problem = f"the proxy cannot read its temporary file: {error}"
                else:
                    return
            self.end(RpcError(Code.UNAVAILABLE, f"dualmode: the stream was ended because {problem}"))

    async def _send_turns(self) -> None:
        while self._turns:
            for position in self._turns[0].positions:
                await self._until_written()
                while await position.has_more():
                    await self._send_part(position)
            await trio.lowlevel.checkpoint_if_cancelled()  # `close` may have run since the task was woken.
            for _, send in self._pop().held:
                send()
            self._on_drained()

    async def _send_part(self, position: Position) -> None:
        pool = self._budget.responses
        free_bytes = pool.limit_bytes - pool.used_bytes
        wanted_bytes = size_bytes = min(max(free_bytes // _FREE_DIVISOR, _LEAST_PART_BYTES), _MOST_PART_BYTES)
        if self._stream.metadata.is_gateway:
            size_bytes = position.json_part_bytes(min(wanted_bytes, STEP_BYTES))
        if size_bytes <= wanted_bytes:
            await self._write(position, size_bytes)
            return
        claim = self._share.claim(size_bytes, self._changed.set)
        try:
            if claim.is_waiting:  # The memory may be held by windows that wait for this client.
                self._share.request_overdraft()
            while claim.is_waiting:
                await self._changed.wait()
            await self._write(position, size_bytes)
        finally:
            claim.release()
            self._share.end_overdraft()

    async def _write(self, position: Position, size_bytes: int) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()  # `close` may have run since the task was woken.
        self._stream.send_part(*position.take(size_bytes))
        await self._until_written()

    async def _until_written(self) -> None:
        """Wait until the stream's output has left. Raises TooSlowError if the client reads nothing for too long."""
        stream = self._stream
        await trio.lowlevel.checkpoint()
        read_at = trio.current_time()
        while stream.queued_bytes:
            before = stream.queued_bytes, stream.unsent_bytes
            with trio.move_on_after(_READ_CHECK_SECONDS):
                while stream.queued_bytes:
                    await self._changed.wait()
            if (stream.queued_bytes, stream.unsent_bytes) != before:
                read_at = trio.current_time()
            elif trio.current_time() - read_at >= READER_TIMEOUT_SECONDS:
                raise trio.TooSlowError
