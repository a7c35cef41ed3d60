"""What every task of an application has: a client, random numbers and the state of the checks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from dualmode import AsyncClient, errors
from dualmode.client.status import CallError
from tests.campaigns.sim.program.certificates import common_name
from tests.campaigns.sim.program.cut_offs import CutOffs
from tests.campaigns.sim.program.history import History
from tests.campaigns.sim.program.relays import claim_interrupted_relay
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import World
from tests.campaigns.sim.trace import Violation

_BRISK_PAUSES: Final = 100


@dataclass
class Shared:
    """The state that the checks of all applications share."""

    world: World
    history: History
    cut_offs: CutOffs
    is_over: bool = False
    pauses: int = 0
    #: The periods in which clients believed that they held a lock.
    holdings: list[Any] = field(default_factory=list)
    #: The leases of contenders that another client has revoked. Their holders learn of that only later.
    revoked_leases: set[int] = field(default_factory=set)
    #: By lock name, the number of attempts to take it that have begun, and that have ended.
    begun_attempts: Counter[str] = field(default_factory=Counter)
    ended_attempts: Counter[str] = field(default_factory=Counter)


class Application:
    """One task's view of the run. Its client usually goes through the proxy, if there is one."""

    def __init__(self, shared: Shared, name: str) -> None:
        self.shared, self.world, self.history, self.name = shared, shared.world, shared.history, name
        world = self.world
        self.rng = world.plan.fork(name)
        needs_proxy = bool(world.plan.namespace) or world.plan.spares_proxy
        self.uses_proxy = world.proxy is not None and (needs_proxy or self.rng.random() < 0.8)
        if self.uses_proxy:
            self.urls = [world.proxy.url]
        else:
            self.urls = self.rng.sample(world.endpoints, len(world.endpoints))
        #: Whether the proxy logs in for this client.
        self.uses_certificate = common_name(world) == "app"
        if self.uses_certificate:
            self.user, self.client = "app", AsyncClient(*self.urls)
        else:
            self.user, sync_seconds = self.rng.choice(("app", "root")), self.rng.choice((None, None, 5.0))
            self.client = world.client(*self.urls, user=self.user, auto_sync_interval=sync_seconds)

    async def pause(self, factor: float = 1.0) -> None:
        """Sleep for a random time, which grows with the number of pauses so far to bound the cost of a run."""
        self.shared.pauses += 1
        mean_seconds = min(1.0, self.world.plan.pause_seconds * (1 + self.shared.pauses / _BRISK_PAUSES))
        await trio.sleep(self.rng.expovariate(1 / (mean_seconds * factor)))

    @contextmanager
    def may_fail(self, what: str) -> Iterator[None]:
        """Suppress a failed call that a fault explains, and raise Violation for any other."""
        began_at = KERNEL.now
        try:
            yield
        except CallError as error:
            self.world.trace.note("failure", f"{self.name}: {what}: {error.message}")
            self.history.check_error(error, began_at, f"{self.name}: {what}")
        except TimeoutError as error:
            if self.history.is_settled(began_at):
                raise Violation(f"{self.name}: {what} timed out in a healthy cluster: {error}") from None

    def check_break(self, what: str, error: CallError) -> None:
        """Raise Violation if a stream that has had a response failed, although the proxy had to resume it."""
        if what == "a watch" and error.code is errors.Code.UNAVAILABLE and claim_interrupted_relay(self.world.trace):
            return
        may_have_lost_token = self.world.plan.has_short_tokens or any(one.stopped_at for one in self.world.members)
        is_token_rejected = may_have_lost_token and errors.INVALID_AUTH_TOKEN.message in error.message
        # The applications' keep-alives may end early, so that they could turn to another proxy. Their watches wait.
        is_cut_off = what == "a keep-alive" and error.code is errors.Code.UNAVAILABLE and self.shared.cut_offs.is_recent
        if self.world.plan.spares_proxy and not is_token_rejected and not is_cut_off:
            raise Violation(f"{self.name}: the proxy did not resume {what}: {error.message}")

    def may_have_expired_token(self, error: CallError) -> bool:
        """Return whether `error` rejects a token in a run whose tokens expire within seconds."""
        return self.world.plan.has_short_tokens and error.message == errors.INVALID_AUTH_TOKEN.message
