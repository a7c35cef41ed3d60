"""A loop that campaigns, runs the program's function while it leads, and campaigns again.

Each round has a new lease and a new key, so a leadership that a restore brings back is never resumed. A round ends in
this order: the function is told to stop, it ends, and only then is the lease revoked.

The function is told to stop by this process's own clock, while a fifth of the TTL is left. With a TTL of 10 s and a
last renewal sent at 0 s, that is at 8 s, and the cluster cannot elect another leader before 10 s. A process that is
paused for longer overlaps with its successor, which is why writes must carry the handle's condition.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Awaitable, Callable
from functools import partial
from time import monotonic
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.shared_reading import is_cancellation
from dualmode.client.recipes.acquisition import NEVER, Acquisition, AsyncHold
from dualmode.client.recipes.keeping import AsyncKept, Keeper, may_pass
from dualmode.client.recipes.leases import GetCluster, OnLost
from dualmode.client.recipes.locks import AsyncLeadership
from dualmode.client.status import CallError
from dualmode.client.transactions import Condition, Key
from dualmode.client.values import Text, as_bytes

LeaderFunction = Callable[[AsyncHold], Awaitable[object]]

#: The share of the TTL that the function has for stopping.
_MARGIN: Final = 0.2
#: Timers stand still while the machine is suspended, unlike the lease's clock, so they are never longer than this.
_CHECK_SECONDS: Final = 1.0
#: A round that ends sooner than this lengthens the pause before the next campaign.
_STEADY_SECONDS: Final = 1.0


class _Candidacy(AsyncLeadership):
    """A leadership whose latest attempt another thread or task can end."""

    def __init__(
        self, cluster: Cluster, name: bytes, value: bytes, ttl_seconds: float, call_seconds: float, on_lost: OnLost
    ) -> None:
        self._is_withdrawn = False
        self._longest_call_seconds = call_seconds
        super().__init__(lambda: cluster, name, value, ttl_seconds, on_lost=on_lost)

    def withdraw(self) -> None:
        """Make `hold` leave the queue and raise, unless it has succeeded."""
        self._is_withdrawn = True
        if not self.attempt.key:
            self.attempt.end()

    def _new_acquisition(self) -> Acquisition:
        self.attempt = super()._new_acquisition()
        if self._is_withdrawn:
            self.attempt.end()
        return self.attempt


class _Tenure(AsyncHold):
    """The handle of one leadership. It counts as lost from the moment at which its function is to stop."""

    def __init__(self, acquisition: Acquisition, cluster: Cluster) -> None:
        super().__init__(acquisition)
        #: Set when the function is to stop, and when it has ended.
        self.over, self.finished = cluster.link.flag(), cluster.link.flag()
        self._is_over = False

    @property
    def seconds_left(self) -> float:
        """The time until the function must be told to stop, unless the lease is renewed."""
        return self.lease.remaining_seconds - _MARGIN * self.lease.ttl_seconds

    @property
    def is_held(self) -> bool:
        if self.over.is_set() or not self._acquisition.is_held or self.seconds_left <= 0:
            self._is_over = True  # a late renewal must not revive it
        return not self._is_over

    async def _wait_lost(self, timeout: float | None) -> bool:
        deadline = math.inf if timeout is None else monotonic() + timeout
        while self.is_held:
            if (seconds := deadline - monotonic()) <= 0:
                return False
            await self.over.wait(min(seconds, self.seconds_left, _CHECK_SECONDS))
        return True

    @property
    def condition(self) -> Condition:
        # A restore can bring back the key of a lease that has expired.
        return self._acquisition.condition if self._acquisition.is_held else Key(self.key).create_revision == NEVER


class _Campaigner(Keeper):
    """The job that campaigns and runs the function."""

    def __init__(
        self, cluster: Cluster, name: bytes, value: bytes, function: LeaderFunction, ttl_seconds: float
    ) -> None:
        super().__init__(cluster, f"the leader loop of {name.decode(errors='replace')!r}", ttl_seconds)
        self._new_candidacy = partial(_Candidacy, cluster, name, value, ttl_seconds, self._call_seconds, self._depose)
        self._function = function
        self._candidacy: _Candidacy | None = None
        self._tenure: _Tenure | None = None
        self._has_had_lease = False

    @property
    def is_leading(self) -> bool:
        return (tenure := self._tenure) is not None and tenure.is_held

    async def _attempt(self) -> None:
        # After an election the cluster gives every lease a full TTL, so a former key would block all candidates.
        await self._revoke_former_leases(self._call_seconds)
        candidacy = self._candidacy = self._new_candidacy()
        began_at, failure = monotonic(), None
        try:
            if not self.stopping.is_set() and (held := await candidacy.hold()) is not None:
                failure = await self._lead(_Tenure(held._acquisition, self.cluster))
        finally:
            candidacy.attempt.end()
            grant = candidacy.attempt.grant
            self._has_had_lease |= grant.is_granted
            if grant.is_granted and monotonic() - began_at > _STEADY_SECONDS:
                self._note_success()
            self._retire(grant)
        if self.stopping.is_set():
            return
        if failure is not None:
            self._note_failure(failure)
        await self._revoke_former_leases(self._call_seconds)
        await self._pause()

    async def _lead(self, tenure: _Tenure) -> CallError | None:
        """Run the function until it ends. Return its error if an outage or the loss explains it, or else fail."""
        link, raised = self.cluster.link, list[BaseException]()

        async def call() -> None:
            try:
                if tenure.is_held and not self.stopping.is_set():
                    LOGGER.info("%s leads with revision %d", self._label, tenure.revision)
                    await self._function(tenure)
            except BaseException as error:  # in a trio system task even SystemExit would crash the program
                raised.append(error)

        self._tenure = tenure
        try:
            timer_done = link.start(partial(self._depose_in_time, tenure), tenure.over)
            await link.run_until(call, tenure.over)
        finally:
            tenure.finished.set()
            tenure.over.set()
        await timer_done.wait(_CHECK_SECONDS)
        if errors := [leaf for error in raised for leaf in _leaves(error) if not is_cancellation(leaf)]:
            call_errors = [error for error in errors if isinstance(error, CallError)]
            if len(call_errors) == len(errors) and await self._are_explained(call_errors, tenure):
                return call_errors[0]
            self._fail(_without_cancellations(raised[0]))
        return None

    async def _depose_in_time(self, tenure: _Tenure) -> None:
        try:
            await tenure.wait_lost()
        finally:
            tenure.over.set()
        if not await tenure.finished.wait(tenure.lease.ttl_seconds):
            LOGGER.warning("the function of %s has not ended since it was told to, one TTL ago", self._label)

    async def _are_explained(self, errors: list[CallError], tenure: _Tenure) -> bool:
        """Return whether the function's calls may succeed in a later round.

        A call may have failed for a loss that has not been noticed yet, so only the cluster can rule that out.
        """
        if self.cluster.link.is_closed or all(may_pass(error, self.cluster) for error in errors):
            return True
        try:
            response = await self.cluster.read(pb.RangeRequest(key=tenure.key, keys_only=True), self._call_seconds)
        except CallError as error:
            return may_pass(error, self.cluster)
        return not (response.kvs and tenure._acquisition.is_held)

    def _failure_is_news(self) -> bool:
        return not self._has_had_lease

    def _depose(self) -> None:
        if (tenure := self._tenure) is not None and not tenure._acquisition.is_held:
            tenure.over.set()

    def _interrupt(self) -> None:
        if (tenure := self._tenure) is not None:
            tenure.over.set()
        if (candidacy := self._candidacy) is not None:
            candidacy.withdraw()

    async def _wait_for_program(self) -> None:
        if (tenure := self._tenure) is not None:
            await self.cluster.link.wait_shielded(tenure.finished, math.inf)


def check_function(function: object) -> None:
    """Raise TypeError unless calling `function` runs its body."""
    if not callable(function) or inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"lead() needs a function to run while it leads, which is no generator, not {function!r}")


def _leaves(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
    return [error]


def _without_cancellations(error: BaseException) -> BaseException:
    """Return `error` without the cancellations in it, which mean nothing in the task that raises it next."""
    return (error.split(is_cancellation)[1] or error) if isinstance(error, BaseExceptionGroup) else error


class AsyncLeaderLoop(AsyncKept[_Campaigner]):
    """A candidate that runs a function whenever it leads during a `with` block, created by `lead()`.

    The function runs in a background thread or task, and receives a Hold. It is told to stop when the leadership is
    lost, when renewals have failed for four fifths of the TTL, and at the end of the block. Then `is_held` turns False,
    `wait_lost` returns True, and a coroutine is cancelled. Once the function has ended, also by returning, the loop
    resigns and campaigns again. The end of the block waits for it.

    The loop also campaigns again after an EtcdError that an outage or the lost leadership has caused, even in the
    function. Any other error stops the loop. It is logged, and raised by `is_leading`, by `wait` and at the end of the
    block.
    """

    def __init__(
        self, get_cluster: GetCluster, name: Text, value: Text, function: LeaderFunction, ttl_seconds: float
    ) -> None:
        check_function(function)
        self._name = as_bytes(name)
        self._value = as_bytes(value)
        self._function = function
        self._ttl_seconds = ttl_seconds
        super().__init__(get_cluster, "leader loop", self._name)

    def __repr__(self) -> str:
        state = "leading" if self._job is not None and self._job.is_leading else "not leading"
        return self._describe(state)

    @property
    def is_leading(self) -> bool:
        """Whether this candidate leads. It turns False when the function is told to stop."""
        return (job := self._checked_job()) is not None and job.is_leading

    def _create_job(self, cluster: Cluster) -> _Campaigner:
        return _Campaigner(cluster, self._name, self._value, self._function, self._ttl_seconds)
