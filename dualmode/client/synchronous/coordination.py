"""Does: what a client does for programs that work together: leases, locks, elections."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, ParamSpec, Self, SupportsIndex, TypeVar

from dualmode.client.core.link import finish
from dualmode.client.recipes.leases import AsyncLease
from dualmode.client.recipes.locks import AsyncClaim
from dualmode.client.synchronous.reading import Observer
from dualmode.client.transactions import Condition
from dualmode.client.values import KeyValue, LeaseInfo, Text

if TYPE_CHECKING:
    from dualmode.client.public.asynchronous import AsyncClient

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")
OnLost = Callable[[], object]


class Lease:
    """A lease of ours. Given wherever a lease is asked for, it stands for its id.

    As a context manager it is granted when the block begins and revoked at its end; else that is done by `grant` and
    `revoke`.
    """

    def __init__(self, lease: AsyncLease) -> None:
        self._inner = lease

    def __index__(self) -> int:
        return self._inner.__index__()

    def __repr__(self) -> str:
        return repr(self._inner).replace("Async", "")

    @property
    def id(self) -> int:
        """As others know it; 0 before it is granted."""
        return self._inner.id

    @property
    def ttl_seconds(self) -> int:
        """How long the cluster keeps it without a renewal."""
        return self._inner.ttl_seconds

    @property
    def remaining_seconds(self) -> float:
        """How long it is good for, if nothing renews it. Never more than the cluster gives it."""
        return self._inner.remaining_seconds

    @property
    def is_alive(self) -> bool:
        """Whether it is good still: False no later than the cluster ends it."""
        return self._inner.is_alive

    def grant(self) -> Self:
        """Asks for it, and keeps it alive from then on. Raises EtcdError."""
        finish(self._inner.grant())
        return self

    def refresh(self) -> float:
        """Renews it now; gives the seconds that it is good for. Raises EtcdError NOT_FOUND when it has ended."""
        return finish(self._inner.refresh())

    def revoke(self) -> None:
        """Ends it, with all keys that hang on it. Raises EtcdError; one that has ended already is no error."""
        finish(self._inner.revoke())

    def let_go(self) -> None:
        """Renews it no more."""
        self._inner.let_go()

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until it is lost: True then. False when it is revoked before, or is good still after so many
        seconds."""
        return finish(self._inner.wait_lost(timeout))

    def __enter__(self) -> Self:
        return self.grant()

    def __exit__(self, *fault: object) -> None:
        finish(self._inner.__aexit__(*fault))


class Turn:
    """Our turn at a name: what a lock and the leadership of an election have in common.

    As a context manager it is ours through the block; else that begins with `acquire` and ends with `release`. As a
    decorator it is ours through each call of the function.
    """

    def __init__(self, turn: AsyncClaim) -> None:
        self._inner = turn

    def __repr__(self) -> str:
        return repr(self._inner).replace("Async", "")

    @property
    def lease(self) -> Lease:
        """What it ends with when the program dies."""
        return Lease(self._inner.lease)

    @property
    def key(self) -> bytes:
        """Our key in the line."""
        return self._inner.key

    @property
    def revision(self) -> int:
        """When we joined; 0 while it is not our turn. It grows from holder to holder, so it can fence off what an
        earlier one still sends."""
        return self._inner.revision

    @property
    def is_ours(self) -> bool:
        """Whether it is our turn still: False no later than the cluster gives the turn to the next."""
        return self._inner.is_ours

    @property
    def condition(self) -> Condition:
        """For `transact(when=...)`: holds only while it is our turn, whatever the clocks say."""
        return self._inner.condition

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Waits for our turn, at most so many seconds; False when it has not come. With `blocking=False` it is ours at
        once or not at all. Raises EtcdError when the lease was lost while waiting."""
        return finish(self._inner.acquire(blocking, timeout))

    def release(self) -> None:
        """Gives the turn to the next. Raises EtcdError; it ends with its lease then."""
        finish(self._inner.release())

    def take(self, timeout: float | None = None) -> None:
        """As `acquire`, and raises TimeoutError when our turn has not come."""
        finish(self._inner.take(timeout))

    def leave(self) -> None:
        """As `release`."""
        self.release()

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until it is ours no more though nobody has released it: True then. False when it is released before, or
        is ours still after so many seconds."""
        return finish(self._inner.wait_lost(timeout))

    def change(self, value: Text) -> None:
        """Says something else at our place. Raises EtcdError when it is not our turn any more."""
        finish(self._inner.change(value))

    def __enter__(self) -> Self:
        finish(self._inner.__aenter__())
        return self

    def __exit__(self, *fault: object) -> None:
        finish(self._inner.__aexit__(*fault))

    def __call__(self, function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
        @functools.wraps(function)
        def call(*arguments: Arguments.args, **named: Arguments.kwargs) -> Result:
            with type(self)(self._inner.again()):
                return function(*arguments, **named)

        return call


class Lock(Turn):
    """A lock that one program holds at a time."""


class Leadership(Turn):
    """The leadership of an election; `change` says something else to those who look who leads."""


class Coordination:
    """A part of Client."""

    _inner: AsyncClient

    def lease(self, ttl: float, *, keep_alive: bool = True, on_lost: OnLost | None = None) -> Lease:
        """A lease of `ttl` seconds. As a context manager it is kept alive through the block and ends with it; else
        between `grant` and `revoke`. With `keep_alive=False` it ends by itself unless `refresh` renews it. `on_lost` is
        called when it has ended though nobody has revoked it."""
        return Lease(self._inner.lease(ttl, keep_alive=keep_alive, on_lost=on_lost))

    def refresh_lease(self, lease: SupportsIndex) -> int:
        """Renews a lease, by its id, once; gives the seconds that it is good for. Raises EtcdError NOT_FOUND when it
        has ended."""
        return finish(self._inner.refresh_lease(lease))

    def revoke_lease(self, lease: SupportsIndex) -> None:
        """Ends a lease, by its id, with all keys that hang on it. Raises EtcdError NOT_FOUND when it has ended."""
        finish(self._inner.revoke_lease(lease))

    def lease_info(self, lease: SupportsIndex) -> LeaseInfo | None:
        """How long a lease, by its id, is good for, and which keys hang on it; None when there is no such lease."""
        return finish(self._inner.lease_info(lease))

    def leases(self) -> list[int]:
        """The ids of all leases."""
        return finish(self._inner.leases())

    def lock(self, name: Text, *, ttl: float = 10, timeout: float | None = None, on_lost: OnLost | None = None) -> Lock:
        """The lock `name`. As a context manager it is held through the block, and waited for at most `timeout` seconds:
        TimeoutError; else between `acquire` and `release`. Who dies loses it `ttl` seconds later; `on_lost` is called
        when it is lost."""
        return Lock(self._inner.lock(name, ttl=ttl, timeout=timeout, on_lost=on_lost))

    def campaign(
        self,
        name: Text,
        value: Text,
        *,
        ttl: float = 10,
        timeout: float | None = None,
        on_lost: OnLost | None = None,
    ) -> Leadership:
        """Leads the election `name` through the block, once it is our turn; the others see `value`. The rest is as with
        `lock`."""
        return Leadership(self._inner.campaign(name, value, ttl=ttl, timeout=timeout, on_lost=on_lost))

    def leader(self, name: Text) -> KeyValue | None:
        """Who leads the election `name`: its `text` is what the leader said of itself."""
        return finish(self._inner.leader(name))

    def observe(self, name: Text) -> Observer:
        """Who leads the election `name`: the present leader first, then each who follows or says something else."""
        return Observer(self._inner.observe(name))
