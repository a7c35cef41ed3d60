"""Does: a lease that keeps itself alive, at whatever member answers, and knows how long it is good for.

What it knows errs on the safe side: the time counts from when a renewal was asked for, not from its answer. So a
program that was frozen, or cut off, sees the end no later than the cluster does.
"""

from __future__ import annotations

import math
import os
import weakref
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, Self

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import GIVING_BACK_SECONDS, Flag, Job, Pause
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.renewals import Renewals, now, renew
from dualmode.client.status import CallError
from dualmode.errors import Code

#: Renewals in the life of a lease.
_RENEWALS: Final = 3
#: Before another member is asked to renew.
_RETRY_SECONDS: Final = 0.1

OnLost = Callable[[], Awaitable[object] | object]


class AsyncLease:
    """A lease of ours. Given wherever a lease is asked for, it stands for its id.

    As a context manager it is granted when the block begins and revoked at its end; else that is done by `grant` and
    `revoke`.
    """

    def __init__(
        self, cluster: Cluster, ttl_seconds: float, *, keep_alive: bool = True, on_lost: OnLost | None = None
    ) -> None:
        self.id = 0
        #: How long the cluster keeps it without a renewal: whole seconds.
        self.ttl_seconds = math.ceil(ttl_seconds)
        self._cluster = cluster
        self._keeps_alive = keep_alive
        self._on_lost = on_lost
        self._owner = os.getpid()
        self._good_until = 0.0
        self._is_lost = self._is_revoked = False
        #: Nothing renews it any more.
        self._end = cluster.link.flag()
        self._job: Job | None = None
        _leases.add(self)

    def __index__(self) -> int:
        if not self.id:
            raise RuntimeError("the lease has not been granted yet: use it in a `with` block, or call grant()")
        return self.id

    def __repr__(self) -> str:
        if self.is_alive:
            state = f"{self.remaining_seconds:.1f} s left"
        elif not self._is_of_this_process:
            state = f"of process {self._owner}"
        else:
            state = "ended" if self.id else "not granted"
        return f"<dualmode.{type(self).__name__} {self.id:x} of {self.ttl_seconds} s, {state}>"

    @property
    def remaining_seconds(self) -> float:
        """How long it is good for, if nothing renews it. Never more than the cluster gives it."""
        return 0.0 if self._is_revoked else max(0.0, self._good_until - now())

    @property
    def is_alive(self) -> bool:
        """Whether it is good still: False no later than the cluster ends it."""
        return self.remaining_seconds > 0

    async def grant(self) -> Self:
        """Asks for it, and keeps it alive from then on. Raises EtcdError."""
        self._begin_anew()
        asked_at = now()
        # Chosen here, so that one whose answer is lost can be asked for again, or given back. Not by `random`, whose
        # numbers a program may choose: two leases of one id would be one.
        self.id = int.from_bytes(os.urandom(8), "big") >> 1 or 1
        request = pb.LeaseGrantRequest(TTL=self.ttl_seconds, ID=self.id)
        try:
            answer: Any = await self._cluster.call(
                "/etcdserverpb.Lease/LeaseGrant", request, pb.LeaseGrantResponse, repeatable=True
            )
            self.ttl_seconds = answer.TTL
        except CallError as error:
            if error.message != errors.LEASE_EXISTS.message:  # the first try has done it
                self._end.set()
                raise
        except BaseException:
            await self.give_up()
            raise
        self._good_until = asked_at + self.ttl_seconds
        if self._keeps_alive:
            self._job = self._cluster.link.start(partial(self._keep_alive, self.id, self._end))
        elif self._on_lost is not None:
            self._job = self._cluster.link.start(partial(self._look_on, self.id))
        return self

    def _begin_anew(self) -> None:
        """It may be granted again. What has renewed it until then ends later, and tells that to who waits already."""
        self.let_go()
        if self.id or self._end.is_set() or not self._is_of_this_process:
            self._owner = os.getpid()
            self._is_lost = self._is_revoked = False
            self._end = self._cluster.link.flag()

    async def refresh(self) -> float:
        """Renews it now; gives the seconds that it is good for. Raises EtcdError NOT_FOUND when it has ended."""
        asked_at = now()
        ttl = await renew(self._cluster, self.__index__())
        self._good_until = asked_at + ttl
        return self.remaining_seconds

    async def revoke(self) -> None:
        """Ends it, with all keys that hang on it. Raises EtcdError; one that has ended already is no error."""
        self._check_owner()
        self.let_go()
        await self._cluster.link.to_its_end(self._revoke)

    async def give_up(self) -> None:
        """The same where nobody waits for how it ends: quick, and without errors."""
        self.let_go()

        async def revoke() -> None:
            try:
                await self._revoke(GIVING_BACK_SECONDS)
            except CallError as error:
                LOGGER.warning("lease %x could not be given back, it ends by itself: %s", self.id, error)

        await self._cluster.link.to_its_end(revoke)

    def let_go(self) -> None:
        """Renews it no more."""
        if self._job is not None:
            self._job.stop()
            self._job = None

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until it is lost: True then. False when it is revoked before, or is good still after so many
        seconds."""
        self._check_owner()
        if self._keeps_alive:
            await self._end.wait(timeout)
            return self._is_lost
        left = self.remaining_seconds
        await self._end.wait(left if timeout is None else min(left, timeout))
        return self.id > 0 and not self.is_alive and not self._is_revoked

    @property
    def _is_of_this_process(self) -> bool:
        """A forked child knows the lease of its parent, and hears nothing of it."""
        return self._owner == os.getpid()

    def _leave_to_parent(self) -> None:
        """In a forked child, which does not hear when it is renewed or revoked."""
        self._good_until = 0.0
        self._job = None

    def _check_owner(self) -> None:
        if not self._is_of_this_process:
            raise RuntimeError(f"the lease belongs to process {self._owner}, which this one was forked from")

    @property
    def _has_ended(self) -> bool:
        """Whether it was lost or given back."""
        return self._end.is_set()

    async def _wait_end(self, timeout: float | None = None) -> bool:
        """Waits until it is lost or given back; False when it is neither after so many seconds."""
        return await self._end.wait(timeout)

    async def __aenter__(self) -> Self:
        return await self.grant()

    async def __aexit__(self, kind: object, *_: object) -> None:
        if not self._is_of_this_process:
            return  # a forked child that ends, ends every block of its parent
        if kind is None:
            await self.revoke()
        else:
            await self.give_up()

    async def _revoke(self, timeout: float | None = None) -> None:
        self._good_until = 0.0
        self._is_revoked = True
        self._end.set()
        request = pb.LeaseRevokeRequest(ID=self.id)
        try:
            await self._cluster.call(
                "/etcdserverpb.Lease/LeaseRevoke", request, pb.LeaseRevokeResponse, repeatable=True, timeout=timeout
            )
        except CallError as error:
            if error.code != Code.NOT_FOUND:
                raise

    async def _keep_alive(self, lease_id: int, end: Flag, pause: Pause) -> None:
        """Until it is lost; stopped when it is given back. It may begin after that, and after the next grant."""
        interval_seconds = wait_seconds = self.ttl_seconds / _RENEWALS
        renewals = Renewals(self._cluster, lease_id, interval_seconds)
        try:
            while await pause(min(wait_seconds, self.remaining_seconds)):
                good_until = await renewals.ask(self._good_until) if self.remaining_seconds > 0 else 0.0
                if self.id != lease_id:
                    return  # it was given back meanwhile, and granted again
                if good_until is None:
                    wait_seconds = min(interval_seconds, _RETRY_SECONDS)
                elif good_until:
                    self._good_until, wait_seconds = good_until, interval_seconds
                else:
                    await self._tell_lost(lease_id)
                    return
        finally:
            end.set()
            renewals.end()

    async def _look_on(self, lease_id: int, pause: Pause) -> None:
        """Of one that nobody renews but the program."""
        while (left := self.remaining_seconds) > 0:
            if not await pause(left):
                return
        await self._tell_lost(lease_id)

    async def _tell_lost(self, lease_id: int) -> None:
        if self._is_revoked or self.id != lease_id:
            return
        self._good_until = 0.0
        self._is_lost = True
        self._job = None  # or who gives something back in `on_lost` would stop itself
        self._end.set()
        LOGGER.warning("lease %x is lost, and all that hangs on it", self.id)
        if self._on_lost is not None:
            try:
                await call_back(self._on_lost)
            except Exception:
                LOGGER.exception("on_lost of lease %x failed", self.id)


#: All there are.
_leases: Final[weakref.WeakSet[AsyncLease]] = weakref.WeakSet()


def _leave_all_to_parent() -> None:
    for lease in list(_leases):
        lease._leave_to_parent()


os.register_at_fork(after_in_child=_leave_all_to_parent)


async def call_back(on_lost: OnLost) -> None:
    """It may be a function or a coroutine function."""
    told = on_lost()
    if isinstance(told, Awaitable):
        await told
