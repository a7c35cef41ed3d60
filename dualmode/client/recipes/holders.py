"""The acquisitions of one lock object, and the rules that decide which of them a call refers to.

An acquisition is bound to the thread, task or thread pool job that made it, through a context variable. Tasks and
`to_thread` calls that the holder starts inherit the binding and keep it after the release, so that late work cannot
reach a successor. Any other caller is unbound: it may be acting for any acquisition that has not been released. It is
therefore told that the lock is held only if that is true for all of them, and its release ends a held acquisition only
after all lost ones are accounted for.
"""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType
from typing import Final

from dualmode.client.core.link import Link
from dualmode.client.core.logger import LOGGER
from dualmode.client.recipes.leases import AsyncLease

#: These pools run unrelated jobs in one thread and one context. The pools of trio and anyio copy the context per job.
_POOL_MODULES: Final = frozenset({"concurrent.futures.thread", "multiprocessing.pool"})
#: How many ended acquisitions a context remembers. For older ones its caller is unbound.
_ENDED_BINDINGS: Final = 64


class Acquisition:
    """One attempt to acquire a claim, from its wait in the queue until its release."""

    def __init__(self, lease: AsyncLease) -> None:
        self.lease = lease
        #: The key in the queue, once the claim is acquired.
        self.key = b""
        #: The create revision of `key`, from when the claim is acquired until it is released.
        self.revision = 0
        self.is_released = False
        #: Interrupts the wait in the queue.
        self.wake: Callable[[], None] | None = None

    @property
    def is_held(self) -> bool:
        """Whether the claim was acquired and has been neither lost nor released."""
        return self.revision > 0 and self.lease.is_alive

    @property
    def is_over(self) -> bool:
        """Whether the acquisition is neither waiting nor held."""
        grant = self.lease._current()
        return self.is_released or grant.ended.is_set() or (grant.is_granted and not grant.remaining_seconds)

    def end(self) -> None:
        """Mark the acquisition as released. The caller revokes its lease."""
        self.is_released, self.revision = True, 0
        if (wake := self.wake) is not None:
            wake()


class _Caller:
    """The thread, task or thread pool job that creates this object."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._runner = link.caller()
        self._thread = threading.current_thread()  # the number of a thread that has exited is reused
        self._job = _pool_job()
        self.is_pooled = self._job is not None
        is_task = self._runner != threading.get_ident()
        #: Any other thread may belong to a pool that this module does not know, and serve another request by now.
        self.is_one_flow = is_task or self.is_pooled or self._thread is threading.main_thread()

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, _Caller):
            return NotImplemented
        return (self._runner, self._thread, self._job) == (other._runner, other._thread, other._job)

    __hash__ = None  # type: ignore[assignment]

    def is_running(self) -> bool:
        """Return whether this is the present caller."""
        try:
            return _Caller(self._link) == self
        except RuntimeError:  # no event loop runs here
            return False

    def is_unfinished_task(self) -> bool:
        """Return whether this is an asyncio or trio task that has not returned yet."""
        if (done := getattr(self._runner, "done", None)) is not None:
            return not done()
        return getattr(getattr(self._runner, "coro", None), "cr_frame", None) is not None

    def is_earlier_job(self) -> bool:
        """Return whether this is a finished job of the present thread."""
        return self.is_pooled and self._thread is threading.current_thread() and self._job is not _pool_job()


def _pool_job() -> FrameType | None:
    """Return the frame of the function that a thread pool is running in this thread, if there is one."""
    frame = inspect.currentframe()
    while frame is not None and (outer := frame.f_back) is not None:
        if outer.f_globals.get("__name__") in _POOL_MODULES:
            return frame
        frame = outer
    return None


class Binding:
    """The tie between a caller and its acquisition."""

    def __init__(self, holders: Holders, acquisition: Acquisition, link: Link, *, is_block: bool = False) -> None:
        self.holders = holders
        self.acquisition = acquisition
        self.caller = _Caller(link)
        #: Whether the end of a `with` block will release the acquisition.
        self.is_block = is_block
        #: Whether the binding applies after the release even to the caller that acquired.
        self.is_lasting = False
        self.is_callback = False
        #: The binding that applied to the caller when it began to acquire.
        self.origin: Binding | None = None

    @property
    def applies(self) -> bool:
        """Whether the binding has any effect on the present caller, which has it in its context."""
        if self.caller.is_earlier_job():
            return False
        return self.is_lasting or self in self.holders._open or not self.caller.is_running()


_BINDINGS: Final[ContextVar[tuple[Binding, ...]]] = ContextVar("dualmode acquisitions", default=())


def _bind(binding: Binding) -> None:
    bindings = [one for one in _BINDINGS.get() if one.applies]
    forgotten = [one for one in bindings if one.acquisition.is_over][:-_ENDED_BINDINGS]
    _BINDINGS.set((*(one for one in bindings if one not in forgotten), binding))


def _unbind(binding: Binding) -> None:
    _BINDINGS.set(tuple(one for one in _BINDINGS.get() if one is not binding))


class Holders:
    """The acquisitions of one lock object that are waiting, held, or lost and not yet released."""

    def __init__(self, name: str, last: Acquisition) -> None:
        """`last` is what callers see before the first acquisition."""
        self._name = name
        #: Oldest first. The tuple is replaced, never changed, so that reading needs no mutex.
        self._open: tuple[Binding, ...] = ()
        self._last = last
        #: A lost acquisition that an unbound caller released. Its holder may be one of the remaining callers.
        self._doubtful: Acquisition | None = None
        self._has_warned = False
        #: Reentrant, because a signal handler may release the lock.
        self._mutex = threading.RLock()

    def for_child(self) -> Holders:
        """Return the state for a forked child, which sees the caller's acquisition but has none of its own."""
        binding = self._bound() or next((one for one in self._open if one.acquisition.key), None)
        return Holders(self._name, self._last if binding is None else binding.acquisition)

    def candidates(self) -> list[Acquisition]:
        """Return the acquisitions that the caller may be acting for. There is at least one."""
        if (binding := self._bound()) is not None:
            return [binding.acquisition]
        found = [one.acquisition for one in self._open]
        acquired = [one for one in found if one.key]
        if (doubtful := self._doubtful) is not None:
            acquired.insert(0, doubtful)
        if len({one.is_held for one in acquired}) > 1:
            self._warn()
        return acquired or found[:1] or [self._last]

    def current(self) -> Acquisition:
        """Return the caller's acquisition. If that is uncertain, prefer one that is not held."""
        found = self.candidates()
        return next((one for one in found if not one.is_held), found[-1])

    def would_wait_for_itself(self, link: Link) -> bool:
        """Return whether the caller certainly holds the claim already."""
        caller, bound = _Caller(link), self._bound()
        return any(
            one.acquisition.is_held and one.caller == caller and (caller.is_one_flow or (one is bound and one.is_block))
            for one in self._open
        )

    def admit(self, binding: Binding, *, takes_turns: bool) -> Acquisition | None:
        """Bind the caller to a new acquisition, or return the acquisition that it must wait for first."""
        with self._mutex:
            for other in self._open if takes_turns else ():
                if not other.acquisition.is_over:
                    return other.acquisition
            binding.origin = self._innermost()
            self._open += (binding,)
            _bind(binding)
        return None

    def confirm(self, binding: Binding, key: bytes, revision: int, *, has_permits: bool) -> bool:
        """Record that the claim is acquired. Return False if the wait was abandoned first."""
        with self._mutex:
            acquisition, origin = binding.acquisition, binding.origin
            if acquisition.is_released:
                return False
            acquisition.revision, acquisition.key = revision, key
            # A holder that acquires again has given up its ended acquisition, unless it may have handed out permits.
            if origin and origin.caller == binding.caller and origin.acquisition.is_over and not origin.is_callback:
                is_in_block = origin.is_block and origin in self._open
                is_released_later = binding.is_block if is_in_block else has_permits
                if not is_released_later:
                    binding.is_block |= is_in_block
                    binding.origin = None
                    self._close(origin)
                    _unbind(origin)
            binding.is_lasting = binding.is_block
        return True

    def withdraw(self, binding: Binding) -> None:
        """Forget an acquisition that failed."""
        with self._mutex:
            binding.acquisition.end()
            self._close(binding)
            _unbind(binding)

    @contextmanager
    def releasing(self, *, is_exit: bool) -> Iterator[Acquisition]:
        """End the caller's acquisition and yield it, so that the block can revoke its lease."""
        with self._mutex:
            binding = (self._open_block() if is_exit else self._bound()) or self._choose(is_exit)
            acquisition = self._last if binding is None else binding.acquisition
            was_open = binding in self._open
            if binding is not None:
                acquisition.end()
                # After an early release, the block or the holder of the lost lease is still running.
                if is_exit or not (binding.is_callback or (binding.is_block and acquisition.key)):
                    self._close(binding)
        is_finished = binding is not None and binding not in self._open and (was_open or binding.caller.is_running())
        try:
            yield acquisition
        except Exception:
            if binding is not None and is_finished and not is_exit:
                binding.is_lasting, is_finished = True, False  # a retry must not release the next holder
            raise
        finally:
            if binding is not None and is_finished and not binding.is_callback:
                _unbind(binding)

    @contextmanager
    def reporting_loss(self, acquisition: Acquisition, link: Link) -> Iterator[None]:
        """Bind an `on_lost` callback to the lost acquisition. If it acquires the claim again, the holder gets it."""
        callback = Binding(self, acquisition, link)
        callback.is_callback = callback.is_lasting = True
        _bind(callback)
        try:
            yield
        finally:
            with self._mutex:
                lost = next((one for one in self._open if one.acquisition is acquisition and acquisition.key), None)
                regained = next((one for one in self._open if one.caller == callback.caller), None)
                if lost is not None and regained is not None:
                    lost.acquisition = regained.acquisition
                    self._close(regained)

    def _innermost(self) -> Binding | None:
        return next((one for one in reversed(_BINDINGS.get()) if one.holders is self and one.applies), None)

    def _open_block(self) -> Binding | None:
        blocks = [one for one in _BINDINGS.get() if one.is_block and one in self._open and one.applies]
        return blocks[-1] if blocks else None

    def _bound(self) -> Binding | None:
        """Return the binding that identifies the caller's acquisition, if there is one."""
        binding = self._innermost()
        if binding is None:
            return None
        is_ended = binding not in self._open and not binding.is_callback
        for other in self._open:
            if other is binding or not other.acquisition.key:
                continue
            if other.caller == binding.caller:  # the same holder has acquired again
                if is_ended:
                    return None
            # The caller may have acquired `other` through `to_thread` or `wait_for`, which discard their context.
            elif (
                other.origin is binding
                and not (other.is_block or other.caller.is_unfinished_task())
                and (is_ended or not binding.caller.is_running())
            ):
                return None
        return binding

    def _choose(self, is_exit: bool) -> Binding | None:
        """Return the acquisition that an unbound caller releases. With none acquired, that abandons a wait."""
        acquired = [one for one in self._open if one.acquisition.key]
        if not acquired:
            return None if is_exit else next(iter(self._open), None)
        found = [one for one in acquired if one.is_block == is_exit] or acquired
        chosen = min(found, key=lambda one: (one.acquisition.is_held, not one.caller.is_pooled))
        if len(found) > 1 and not chosen.acquisition.is_held:
            self._doubtful = chosen.acquisition
            self._warn()
        return chosen

    def _close(self, binding: Binding) -> None:
        if binding in self._open:
            self._open = tuple(one for one in self._open if one is not binding)
            self._last, binding.origin = binding.acquisition, None
        if not any(one.acquisition.key for one in self._open):
            self._doubtful = None

    def _warn(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            LOGGER.warning(
                "%r was acquired again before its former holder released it, so threads and tasks that did not acquire"
                " it are treated as that holder; release it after a loss too, or use one object per acquisition",
                self._name,
            )
