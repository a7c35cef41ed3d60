"""The memory that a server holds for its clients, and the fair queues of the work that waits for more.

A `MemoryBudget` has four pools, so that work which holds memory in one never waits for that same pool to finish:

    requests    admitted requests, by their declared length, until their response begins
    arrivals    request bytes that were sent before the client could be told to wait
    responses   output, until it has been written to a socket
    standing    what stays for as long as its client likes, such as watchers and calls that wait for a lock

Each connection has an `Account`, with a `Share` of each pool. A `Claim` is one charge to a share. A claim for a
call belongs to the call's stream (`Account.hold`), so that it is refunded however the call ends.

A pool admits everything until it reaches its limit. From then on it admits only what `size_classes.py` lists, and the
other claims wait round-robin by host and connection. Memory that cannot wait is charged regardless, and its owner
refuses work at the pool's ceiling. docs/internals/safety.md explains why this cannot deadlock.

Output that has been granted a claim is never refused. These are the pools' sizes in MiB:

                with a memory limit of 512 MiB    without a memory limit
                limit   reserve   ceiling         limit   reserve   ceiling
    requests       16        16       128            32        32     1,024
    arrivals       32        32        96            64        64       768
    responses      32        64       192            64       256     1,536
    standing      128       128       128         1,024     1,024     1,024

The sizes are proportional to the memory limit, but the first three limits stop growing when that reaches 4 GiB. The
*reserve* keeps one heavy client from blocking the others in a full pool: it counts only the first 2 MiB of each
connection. Below 1 GiB, a member's range caches and the Raft log in its memory shrink too (`cache_scale`).

A proxy keeps the events that its watchers have yet to read in *spare* memory, which is up to half of `standing`.
Nothing waits for that pool, so those events delay no other client. Watches are paused or paced only beyond it. The
calls that a proxy holds while it has no endpoint may take another half (`proxy/endpoints/waiting_calls.py`). Spare
memory is at most 512 MiB, or 64 MiB without a memory limit. Under a limit, 8 MiB of it are set aside for the library
that encrypts temporary files. A large response that cannot create a file uses those too.

Work waits for memory in these places:

- A request body waits for `requests` (`http/intake.py`). Its stream gets no credit, or its HTTP/1.1 socket is not read.
- A socket with much input waits for `arrivals`, and is not read (`edge/connection.py`).
- A large read or event on a member waits for `responses`. It is discarded, and read again later
  (`member/kv/read_queue.py`, `member/watch/delivery.py`).
- The task that sends a snapshot, or a range in chunks, waits for `responses` (`rpc/response_memory.py`).
- A response in a proxy waits for `responses`, and its upstream stream gets no credit
  (`proxy/forwarding/response_credit.py`). A large watch response does so for a few events at a time, which then go to a
  temporary file (`proxy/sharing/response_reader.py`).
- A large event from such a file waits for `responses` before it goes out as JSON (`proxy/sharing/client_output.py`).

For example, a client sends a Put of 1 MB while `requests` is full and its reserve is used up:

1. The body's claim is queued, and its stream gets no more credit. The bytes that have arrived count in `arrivals`.
2. Another call responds, which refunds its claim. The pool grants the waiting claim, and the rest of the body arrives.
3. The response begins, which refunds the body. Any output that the socket does not take counts in `responses`.

Flushed memtables that views keep are outside the pools, because the store's engine owns them. Once the process uses 5/8
of its memory limit, `member/paced_views.py` bounds them at a quarter of that limit less 32 MiB. Without a memory limit,
the bound is about 1 GiB.

`serving.py` owns a process's one budget. Read this module, then `size_classes.py`, `http/intake.py` and
`edge/output_memory.py`.

Not counted are connections and open calls themselves, a proxy's --cache-bytes, and the store's memtables and block
cache, whose sizes do not follow the limit. The metrics `dualmode_memory_budget_*` show what each pool holds.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from dualmode.limits import WATCH_STREAM_UNSENT_BYTES
from dualmode.runtime.fair_queue import FairQueue, Party
from dualmode.runtime.size_classes import ALL, LIGHT, LIGHT_CLASS, UNLIMITED, SizeClass, size_classes

#: Smaller requests are not counted and never wait. They take about as much memory as the objects of their call.
SMALL_REQUEST_BYTES: Final = 2 * 1024
#: Smaller responses never wait.
SMALL_RESPONSE_BYTES: Final = 4 * 1024
#: Larger output is queued instead of framed immediately, so that many streams can share it.
SHARED_BYTES: Final = 16 * 1024
#: The memory that a pinned byte string takes in addition to its bytes.
BUFFER_BYTES: Final = 192
#: How long stalled connections may keep other connections waiting, and how long only themselves.
STALL_SECONDS: Final = 10.0
OWN_STALL_SECONDS: Final = 60.0
#: A connection that transfers less than this in `STALL_SECONDS` is stalled.
_PROGRESS_BYTES: Final = 32 * 1024
#: The memory limit that is assumed if there is none. Caches have their full size from here on.
_AMPLE_BYTES: Final = 1024 * 1024 * 1024
#: About what a member takes without any client.
_IDLE_MEMBER_BYTES: Final = 128 * 1024 * 1024
#: With larger pools, admitted writes would only wait for the disk until they time out.
_MAX_POOL_BYTES: Final = 256 * 1024 * 1024
#: The spare memory of an idle server, as a multiple of the limit of `responses`.
_SPARE_FACTOR: Final = 2
#: What loading `cryptography` adds to a process.
_CIPHER_BYTES: Final = 8 * 1024 * 1024
#: What one connection can take from a reserve. It holds a request or a value of the default size limit.
_LIGHT_BYTES: Final = 2 * 1024 * 1024
#: A response of this size normally fits into the kernel's socket buffer, and so is held only briefly.
_EVERYDAY_BYTES: Final = 32 * 1024


def cache_scale(limit_bytes: int) -> float:
    """Return the fraction of their full size that caches get under a memory limit, which is 0 if there is none."""
    return min(limit_bytes / _AMPLE_BYTES, 1.0) if limit_bytes else 1.0


def _do_nothing() -> None:
    """Stand in for a callback that is not set."""


class BudgetPool:
    """One part of the budget, and the shares that wait for it.

    The reserve defaults to the size of the limit. Claims above `light_bytes` may use it until half of it is in use, or
    until the pool holds `large_bytes` if that is more.
    """

    def __init__(
        self,
        limit_bytes: int,
        ceiling_bytes: int,
        allowance_bytes: int = 0,
        reserve_bytes: int = 0,
        large_bytes: int = 0,
    ) -> None:
        #: What any share may hold even somewhat beyond the ceiling, so that it does not suffer for the others.
        self.allowance_bytes = allowance_bytes
        self.limit_bytes = limit_bytes
        self.ceiling_bytes = ceiling_bytes
        self.reserve_bytes = reserve_bytes or limit_bytes
        #: A share below this size is light, and may take a claim of up to this size from the reserve.
        self.light_bytes = min(limit_bytes // 4, _LIGHT_BYTES)
        self.used_bytes = 0
        #: The sum of the first `light_bytes` of every share. One heavy share therefore cannot use up the reserve.
        self.reserve_used_bytes = 0
        self.stalled_bytes = 0
        self.waiting_claims = 0
        #: The number of calls that were refused or reset for lack of memory.
        self.refusals = 0
        large_bytes = max(large_bytes, limit_bytes + self.reserve_bytes // 2)
        self.classes = size_classes(
            limit_bytes, self.reserve_bytes, ceiling_bytes, self.light_bytes, allowance_bytes, large_bytes
        )
        #: For each class, the shares whose next waiting claim belongs to it. The first has all waiting shares.
        self.queues: list[FairQueue[Share]] = [FairQueue() for _ in self.classes]
        #: The shares that need all their claims granted together. The first may draw up to the ceiling.
        self.overdrafts: list[Share] = []
        self.buffers: dict[int, _Buffer] = {}
        self._is_granting = False

    @property
    def is_full(self) -> bool:
        """Whether the pool has reached its limit."""
        return self.used_bytes >= self.limit_bytes

    @property
    def is_overflowing(self) -> bool:
        """Whether the pool has reached its ceiling."""
        return self.used_bytes >= self.ceiling_bytes

    @property
    def has_reserve(self) -> bool:
        """Whether the reserve has room for work that is admitted however much its own connection holds."""
        return self.reserve_used_bytes < self.reserve_bytes and self.used_bytes < self.limit_bytes + self.reserve_bytes

    def take_sizes_of(self, other: BudgetPool) -> None:
        """Adopt another pool's sizes, except `light_bytes`, by which the shares have been counted."""
        self.limit_bytes, self.ceiling_bytes = other.limit_bytes, other.ceiling_bytes
        self.reserve_bytes, self.classes = other.reserve_bytes, other.classes
        self.grant_waiting()

    def grant_waiting(self) -> None:
        """Grant waiting claims for as long as there is room."""
        if self._is_granting:  # A callback has released memory, which the running loop will notice.
            return
        self._is_granting = True
        try:
            while (share := self._next_share()) is not None:
                share.grant_next()
        finally:
            self._is_granting = False

    def grant_one(self) -> None:
        """Grant one waiting claim although the pool is full."""
        share = self.queues[LIGHT_CLASS].rotate() or self.queues[0].rotate()
        if share is not None:
            share.grant_next()

    def _next_share(self) -> Share | None:
        if self.overdrafts and self.overdrafts[0].waiting and not self.is_overflowing:
            return self.overdrafts[0]
        for number, size_class in enumerate(self.classes):
            if size_class.is_open(self.used_bytes, self.reserve_used_bytes) and self.queues[number]:
                return self.queues[number].rotate()
        return None


class _Buffer:
    """A byte string in send queues. Once it is in several, no single share pays for it."""

    __slots__ = ("payer", "references")

    def __init__(self, payer: Share) -> None:
        self.payer: Share | None = payer
        self.references = 1


class Share:
    """What one connection holds of a pool, and its claims that wait. Small claims go first, then the oldest."""

    __slots__ = (
        "_moved_at",
        "_party",
        "_queued_in",
        "_small_waiting",
        "_stalled_bytes",
        "held_bytes",
        "is_socket_full",
        "moved_bytes",
        "paused_bytes",
        "pool",
        "waiting",
    )

    def __init__(self, pool: BudgetPool, party: Party) -> None:
        self.pool = pool
        self._party = party
        self.held_bytes = 0
        #: Set by the owner while its socket takes no more. All output is queued then, because framing would copy it.
        self.is_socket_full = False
        self.waiting: OrderedDict[Claim, Callable[[], None]] = OrderedDict()
        self._small_waiting: OrderedDict[Claim, None] = OrderedDict()
        #: The part of `held_bytes` that does not count against the pool's allowance. See `let_pass`.
        self.paused_bytes = 0
        #: One bit for each of the pool's queues that the share is in.
        self._queued_in = 0
        #: The owner adds the bytes that its client transfers, for `must_yield`.
        self.moved_bytes = 0
        self._moved_at = math.inf
        self._stalled_bytes = 0

    def has_room(self, size_bytes: int) -> bool:
        """Return whether `size_bytes` more may be held without waiting. The last claim may exceed the limit."""
        pool = self.pool
        if not pool.is_full or (self.has_overdraft and not pool.is_overflowing):
            return True
        for size_class in pool.classes:
            if size_class.is_open(pool.used_bytes, pool.reserve_used_bytes) and self._is_in(size_class, size_bytes):
                return True
        return False

    def _is_in(self, size_class: SizeClass, size_bytes: int) -> bool:
        """Return whether a claim of this share belongs to a class."""
        if size_bytes > size_class.most_bytes:
            return False
        if size_class.connections == LIGHT:
            return self.held_bytes < self.pool.light_bytes
        flowing_bytes = max(self.held_bytes - self.paused_bytes, 0)
        return size_class.connections == ALL or flowing_bytes + size_bytes <= self.pool.allowance_bytes

    def let_pass(self, size_bytes: int) -> None:
        """Leave up to `size_bytes` of the allowance free for new responses, however much paused streams hold."""
        flowing_bytes = max(self.pool.allowance_bytes - size_bytes, 0)
        paused_bytes = max(self.held_bytes - flowing_bytes, 0) if size_bytes else 0
        if paused_bytes != self.paused_bytes:
            self.paused_bytes = paused_bytes
            if self._small_waiting:
                self._update_queues()
                self.pool.grant_waiting()

    def claim(self, size_bytes: int, on_granted: Callable[[], None]) -> Claim:
        """Return a claim that is granted now or waits. Only the end of a wait calls `on_granted`.

        That happens inside whichever code releases memory, so the callback must only schedule work, and not raise.
        """
        if self.has_room(size_bytes):
            return self.take(size_bytes)
        claim = Claim(self, size_bytes)
        self.waiting[claim] = on_granted
        if size_bytes <= self.pool.allowance_bytes:
            self._small_waiting[claim] = None
        self.pool.waiting_claims += 1
        self._update_queues()
        return claim

    def take(self, size_bytes: int) -> Claim:
        """Return a granted claim for memory that is in use already."""
        claim = Claim(self, size_bytes)
        claim.is_granted = True
        self.change(size_bytes)
        return claim

    def try_change(self, change_bytes: int) -> bool:
        """Charge or refund bytes and return True, or count a refusal and return False if there is no room."""
        if change_bytes > 0 and not self.has_room(change_bytes):
            self.pool.refusals += 1
            return False
        self.change(change_bytes)
        return True

    def change(self, change_bytes: int) -> None:
        """Charge or refund bytes, regardless of the limit."""
        pool, before = self.pool, self.held_bytes
        self.held_bytes = before + change_bytes
        pool.used_bytes += change_bytes
        pool.reserve_used_bytes += min(self.held_bytes, pool.light_bytes) - min(before, pool.light_bytes)
        if self._queued_in:
            self._update_queues()
        if change_bytes < 0 and pool.waiting_claims:
            pool.grant_waiting()

    def pin(self, data: bytes) -> None:
        """Charge a byte string until `unpin`. The pool counts it once, however often it is pinned."""
        buffer, size_bytes = self.pool.buffers.get(id(data)), len(data) + BUFFER_BYTES
        if buffer is None:
            self.pool.buffers[id(data)] = _Buffer(self)
            self.change(size_bytes)
            return
        buffer.references += 1
        payer = buffer.payer
        if payer is not None and payer is not self:
            # The charge moves from the first share to the pool alone, so `used_bytes` stays the same.
            buffer.payer = None
            self.pool.used_bytes += size_bytes
            payer.change(-size_bytes)

    def unpin(self, data: bytes) -> None:
        """Undo one `pin`."""
        pool = self.pool
        buffer, size_bytes = pool.buffers[id(data)], len(data) + BUFFER_BYTES
        buffer.references -= 1
        if buffer.references:
            return
        del pool.buffers[id(data)]
        if buffer.payer is not None:
            buffer.payer.change(-size_bytes)
        else:
            pool.used_bytes -= size_bytes
            if pool.waiting_claims:
                pool.grant_waiting()

    def _next_claim(self) -> Claim:
        return next(iter(self._small_waiting)) if self._small_waiting else next(iter(self.waiting))

    def _stop_waiting(self, claim: Claim) -> Callable[[], None]:
        self._small_waiting.pop(claim, None)
        self.pool.waiting_claims -= 1
        return self.waiting.pop(claim)

    def grant_next(self) -> None:
        """Grant the claim whose turn it is."""
        claim = self._next_claim()
        on_granted = self._stop_waiting(claim)
        claim.is_granted = True
        self.change(claim.size_bytes)
        on_granted()

    def withdraw(self, claim: Claim) -> Callable[[], None]:
        """Remove a claim that is waiting, and return its callback."""
        on_granted = self._stop_waiting(claim)
        self._update_queues()
        self.pool.grant_waiting()  # The next claim may be small enough for the reserve.
        return on_granted

    def _update_queues(self) -> None:
        """Put the share into the queue of each class that its next claim belongs to, and take it out of the others."""
        size_bytes = self._next_claim().size_bytes if self.waiting else -1
        for number, size_class in enumerate(self.pool.classes):
            belongs = size_bytes >= 0 and self._is_in(size_class, size_bytes)
            if belongs != bool(self._queued_in & 1 << number):
                self._queued_in ^= 1 << number
                queue = self.pool.queues[number]
                (queue.add if belongs else queue.remove)(self._party, self)

    @property
    def has_overdraft(self) -> bool:
        """Whether this is the one share that may draw up to the ceiling."""
        return bool(self.pool.overdrafts) and self.pool.overdrafts[0] is self

    def request_overdraft(self) -> None:
        """Queue for the right to draw up to the ceiling, until `end_overdraft`."""
        if self not in self.pool.overdrafts:
            self.pool.overdrafts.append(self)
            self.pool.grant_waiting()

    def end_overdraft(self) -> None:
        """Pass the overdraft on, or stop waiting for it."""
        if self in self.pool.overdrafts:
            self.pool.overdrafts.remove(self)
            self.pool.grant_waiting()

    def must_yield(self, pending_bytes: int, now: float) -> bool:
        """Return whether to abort the transfers of `pending_bytes` that depend on the client. Call this regularly.

        That is so only if the client has stalled, stalled clients hold half of the pool, and the memory is needed:
        another share waits, the pool is at its ceiling, or this share waits and has stalled for `OWN_STALL_SECONDS`.
        """
        pool = self.pool
        if not pending_bytes or self.moved_bytes >= _PROGRESS_BYTES:
            self.moved_bytes, self._moved_at = 0, math.inf
        if pending_bytes:
            self._moved_at = min(self._moved_at, now)
        seconds = now - self._moved_at
        self._set_stalled(pending_bytes if seconds >= STALL_SECONDS else 0)
        if not self._stalled_bytes or pool.stalled_bytes < pool.limit_bytes // 2:
            return False
        ignored_claims = 0 if seconds >= OWN_STALL_SECONDS else len(self.waiting)
        if pool.waiting_claims == ignored_claims and not pool.is_overflowing:
            return False
        self._set_stalled(0)
        return True

    def _set_stalled(self, size_bytes: int) -> None:
        self.pool.stalled_bytes += size_bytes - self._stalled_bytes
        self._stalled_bytes = size_bytes

    def close(self) -> None:
        """Forget that the connection has stalled or needs an overdraft."""
        self._set_stalled(0)
        self.end_overdraft()


class Claim:
    """A charge to a share, which waits until it is granted and ends when all its holders have released it."""

    __slots__ = ("holders", "is_granted", "share", "size_bytes")

    def __init__(self, share: Share, size_bytes: int) -> None:
        self.share = share
        self.size_bytes = size_bytes
        self.is_granted = False
        self.holders = 1

    @property
    def is_waiting(self) -> bool:
        """Whether the claim has been neither granted nor released."""
        return self.holders > 0 and not self.is_granted

    def resize(self, size_bytes: int) -> None:
        """Change the size of a granted claim, regardless of the limit. A released claim stays at 0."""
        if self.is_granted and self.holders and size_bytes != self.size_bytes:
            change_bytes, self.size_bytes = size_bytes - self.size_bytes, size_bytes
            self.share.change(change_bytes)

    def try_resize(self, size_bytes: int) -> bool:
        """Resize the claim and return True, or count a refusal and return False if there is no room for its growth."""
        if size_bytes > self.size_bytes and not self.share.has_room(size_bytes - self.size_bytes):
            self.share.pool.refusals += 1
            return False
        self.resize(size_bytes)
        return True

    def release(self) -> None:
        """Refund the claim or end its wait, unless it has another holder. Does nothing if it has none left."""
        if self.holders != 1:
            self.holders = max(self.holders - 1, 0)
        elif self.is_granted:
            self.holders, size_bytes, self.size_bytes = 0, self.size_bytes, 0
            self.share.change(-size_bytes)
        else:
            self.holders = 0
            self.share.withdraw(self)

    def abandon(self) -> None:
        """Release the claim because its call has ended. If it was waiting, its callback reports the end of the wait."""
        if self.is_waiting:
            self.holders = 0
            self.share.withdraw(self)()
        else:
            self.release()


class MemoryBudget:
    """The pools of a server that may use `limit_bytes` of memory in all, or any amount if that is 0."""

    def __init__(self, limit_bytes: int = 0) -> None:
        self.limit_bytes = self._usable_bytes = limit_bytes
        #: The most that one response may take if it has to be in memory as a whole.
        self.largest_response_bytes = limit_bytes * 5 // 8 or UNLIMITED
        pool_bytes = min((limit_bytes or _AMPLE_BYTES) // 16, _MAX_POOL_BYTES)
        # Waiting is harmless, but without a known limit nothing is refused that a small machine could hold.
        quarter_bytes = limit_bytes // 4 or _AMPLE_BYTES
        # A write is held twice, as a request and as a log entry.
        self.requests = BudgetPool(pool_bytes // 2, quarter_bytes)
        self.arrivals = BudgetPool(pool_bytes, quarter_bytes * 3 // 4)
        # A slow reader holds its response for as long as it likes, so this reserve must have room for many of them.
        reserve_bytes = min(quarter_bytes // 2, 4 * pool_bytes)
        self.responses = BudgetPool(
            pool_bytes, quarter_bytes * 3 // 2, _EVERYDAY_BYTES, reserve_bytes, quarter_bytes * 3 // 4
        )
        self.standing = BudgetPool(quarter_bytes, quarter_bytes)
        #: What the views of a member's slow readers may keep.
        self.flushed_memtable_bytes = max(quarter_bytes - _IDLE_MEMBER_BYTES // 4, 0)

    def resize(self, limit_bytes: int, socket_bytes: int) -> None:
        """Size the pools for a new limit, less the kernel's socket buffers, which may take up to half of it.

        What is held beyond a smaller size stays, and makes further claims wait.
        """
        step_bytes = max(limit_bytes // 16, 1)
        usable_bytes = limit_bytes - min(socket_bytes // step_bytes * step_bytes, limit_bytes // 2)
        self.limit_bytes = limit_bytes
        if usable_bytes != self._usable_bytes:
            sized, self._usable_bytes = MemoryBudget(usable_bytes), usable_bytes
            self.largest_response_bytes = sized.largest_response_bytes
            self.flushed_memtable_bytes = sized.flushed_memtable_bytes
            for name, pool in self.pools().items():
                pool.take_sizes_of(sized.pools()[name])

    @property
    def cipher_bytes(self) -> int:
        """The part of the spare memory, at most half, that is set aside for encrypting temporary files."""
        return min(_CIPHER_BYTES, self.responses.limit_bytes) if self.limit_bytes else 0

    @property
    def spare_bytes(self) -> int:
        """How much more unread output `standing` may take. Whatever `responses` holds beyond its limit is deducted."""
        pool = self.responses
        # Without a limit, nothing says that the machine has as much memory as the pools assume.
        idle_bytes = _SPARE_FACTOR * pool.limit_bytes // (1 if self.limit_bytes else 2) - self.cipher_bytes
        return idle_bytes - self.standing.used_bytes - max(pool.used_bytes - pool.limit_bytes, 0)

    @property
    def unread_bytes_per_client(self) -> int:
        """How much a proxy may hold for one watch client: the spare memory, or else a little of `responses`."""
        pool = self.responses
        is_short = pool.used_bytes >= pool.limit_bytes * 3 // 2  # Output on its way can fill the pool to its limit.
        return max(self.spare_bytes, pool.allowance_bytes if is_short else WATCH_STREAM_UNSENT_BYTES)

    def pools(self) -> dict[str, BudgetPool]:
        """Return the pools by the names that the metrics use."""
        return {
            "requests": self.requests,
            "arrivals": self.arrivals,
            "responses": self.responses,
            "standing": self.standing,
        }

    def tick(self, now: float) -> None:
        """Let one paused socket be read, so that a lasting overload shuts out no connection."""
        self.arrivals.grant_one()


class Account:
    """The shares of the connection from `address`."""

    __slots__ = ("arrivals", "budget", "request_claims", "requests", "responses", "standing", "stream_claims", "wake")

    def __init__(self, budget: MemoryBudget, address: str) -> None:
        party = Party(address.rpartition(":")[0], address)
        self.budget = budget
        self.requests = Share(budget.requests, party)
        self.arrivals = Share(budget.arrivals, party)
        self.responses = Share(budget.responses, party)
        self.standing = Share(budget.standing, party)
        #: The charges of the complete requests whose response has not begun, by stream ID.
        self.request_claims: dict[int, Claim] = {}
        #: The claims that end with their stream, by stream ID.
        self.stream_claims: dict[int, list[Claim]] = {}
        #: Called when a request has been admitted, so that the connection sends the credit and resumes reading.
        self.wake: Callable[[], None] = _do_nothing

    def hold(self, stream_id: int, claim: Claim) -> None:
        """Make an open stream the owner of a claim, which `end_stream` releases unless that has happened before."""
        self.stream_claims[stream_id] = [one for one in self.stream_claims.get(stream_id, []) if one.holders] + [claim]

    def end_stream(self, stream_id: int) -> None:
        """Release the claims of a stream whose call has ended."""
        for claim in self.stream_claims.pop(stream_id, []):
            claim.abandon()

    def has_paid(self, stream_id: int) -> bool:
        """Return whether a stream has been granted memory for its response, which therefore is never refused."""
        for claim in self.stream_claims.get(stream_id, []):
            if claim.is_granted and claim.size_bytes and claim.share is self.responses:
                return True
        return False

    def refuses_output(self, stream_id: int, size_bytes: int) -> bool:
        """Count a refusal and return True if there is no memory for output that could not be made to wait."""
        share = self.responses
        if not share.pool.is_overflowing or self.has_paid(stream_id) or share.has_room(size_bytes):
            return False
        share.pool.refusals += 1
        return True

    def set_aside(self, stream_id: int) -> None:
        """Let others pass a complete request that will wait long."""
        claim = self.request_claims.get(stream_id)
        if claim is not None:
            self.request_claims[stream_id] = self.moved_aside(claim)

    def moved_aside(self, claim: Claim) -> Claim:
        """Exchange a granted claim for one on `standing`, if that is half empty. Return the claim that remains."""
        if self.standing.pool.used_bytes >= self.standing.pool.limit_bytes // 2:
            return claim
        moved = self.standing.take(claim.size_bytes)
        claim.release()
        return moved

    def retain_request(self, stream_id: int, size_bytes: int) -> Claim | None:
        """Keep a request charged after a cancellation, as at least `size_bytes`, until the result is released.

        Return None if the request has grown, as by decompression, and there is no memory for that.
        """
        claim = self.request_claims.get(stream_id)
        pool = self.requests.pool if claim is None else claim.share.pool
        if pool.is_overflowing and (claim is None or size_bytes > claim.size_bytes + SMALL_REQUEST_BYTES):
            pool.refusals += 1
            return None
        if claim is None:
            return self.requests.take(size_bytes)
        claim.holders += 1
        claim.resize(max(claim.size_bytes, size_bytes))
        return claim

    def close(self) -> None:
        """Record that the connection has closed, and release the claims of its streams."""
        self.wake = _do_nothing
        for stream_id in list(self.stream_claims)[::-1]:  # Newest first, so that no waiting claim is granted in vain.
            self.end_stream(stream_id)
        self.requests.close()
        self.responses.close()
