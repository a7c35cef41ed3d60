"""Decides: which of several servers is next, by the priorities and weights of their SRV records (RFC 2782).

Only those of the lowest priority number are picked. If any of them has a weight, each is picked as often as its weight
says, those without one in one of a hundred picks; if none has, they take turns. Randomness is an argument.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from dualmode.client.srv import RecordLookup, SrvRecord, service_name
from dualmode.config.settings import ProxySettings
from dualmode.errors import PeerError, StartError
from dualmode.urls import Url

#: A whole number from 0 to below its argument, each as likely: `random.randrange`.
Draw = Callable[[int], int]

#: One of so many picks goes to the remotes without weight, while others have one: RFC 2782 wants "a very small chance".
_PICKS_PER_WEIGHTLESS_PICK: Final = 100


@dataclass(frozen=True, slots=True)
class Remote:
    """A place to connect to. Of its URL only the address counts: TLS passes through."""

    url: Url
    priority: int = 0
    weight: int = 0

    def __str__(self) -> str:
        return self.url.address


def pick(remotes: Sequence[Remote], draw: Draw, turn: int = 0) -> Remote:
    """One of these, of which there is at least one. `turn` counts the picks of those without weight."""
    best = min(remote.priority for remote in remotes)
    candidates = [remote for remote in remotes if remote.priority == best]
    weighted = [remote for remote in candidates if remote.weight]
    weightless = [remote for remote in candidates if not remote.weight]
    if weighted and not (weightless and draw(_PICKS_PER_WEIGHTLESS_PICK) == 0):
        return _by_weight(weighted, draw)
    return weightless[turn % len(weightless)]


def in_order(remotes: Sequence[Remote], draw: Draw) -> list[Url]:
    """All of them, drawn one by one."""
    left, drawn = list(remotes), list[Url]()
    while left:
        remote = pick(left, draw)
        left.remove(remote)
        drawn.append(remote.url)
    return drawn


def _by_weight(weighted: list[Remote], draw: Draw) -> Remote:
    """Each owns a stretch of the numbers below the sum, as long as its weight."""
    place = draw(sum(remote.weight for remote in weighted))
    for remote in weighted:
        place -= remote.weight
        if place < 0:
            return remote
    raise AssertionError("the random number exceeds the sum of the weights")


async def by_records(settings: ProxySettings, lookup: RecordLookup) -> list[Remote]:
    """Records of members that serve TLS; plain ones only when asked for. Raises StartError when there are none."""
    found: list[Remote] = []
    problems: list[str] = []
    services = [("etcd-client-ssl", "https")]
    if settings.allows_insecure_srv:
        services.append(("etcd-client", "http"))
    for service, scheme in services:
        try:
            records = await lookup(service_name(service, settings.srv_name, settings.srv_domain))
        except PeerError as error:
            problems.append(str(error))
        else:
            found += [_remote(scheme, one) for one in records]
    if not found:
        hint = "" if settings.allows_insecure_srv else " (--insecure-discovery also accepts records for plain HTTP)"
        raise StartError("; ".join(problems or [f"no SRV records for {settings.srv_domain}"]) + hint)
    return found


def _remote(scheme: str, record: SrvRecord) -> Remote:
    return Remote(Url(scheme, record.host, record.port), record.priority, record.weight)
