"""Lookup of SRV records, and selection among them by priority and weight (RFC 2782).

Only records with the lowest priority number are selected. If any has a weight, they are selected in proportion to it,
and those without one get 1% of the selections. If none has a weight, they take turns.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from dualmode.client.srv import RecordLookup, look_up_client_urls
from dualmode.config.settings import ProxySettings
from dualmode.errors import PeerError, StartError
from dualmode.urls import Url

#: Returns a uniformly random integer from 0 to below its argument, like `random.randrange`.
Draw = Callable[[int], int]

#: Remotes without a weight get one in this many picks if others have one. RFC 2782 asks for "a very small chance".
_PICKS_PER_WEIGHTLESS_PICK: Final = 100


@dataclass(frozen=True, slots=True)
class Remote:
    """A server with its SRV priority and weight. TCP mode ignores the scheme of `url`."""

    url: Url
    priority: int = 0
    weight: int = 0

    def __str__(self) -> str:
        return self.url.address


def pick(remotes: Sequence[Remote], draw: Draw, turn: int = 0) -> Remote:
    """Select one of `remotes`, which must not be empty. `turn` rotates among those without a weight."""
    best = min(remote.priority for remote in remotes)
    candidates = [remote for remote in remotes if remote.priority == best]
    weighted = [remote for remote in candidates if remote.weight]
    weightless = [remote for remote in candidates if not remote.weight]
    if weighted and not (weightless and draw(_PICKS_PER_WEIGHTLESS_PICK) == 0):
        return _by_weight(weighted, draw)
    return weightless[turn % len(weightless)]


def in_order(remotes: Sequence[Remote], draw: Draw) -> list[Url]:
    """Return the URLs of all `remotes` in the order in which repeated selection picks them."""
    left, drawn = list(remotes), list[Url]()
    while left:
        remote = pick(left, draw)
        left.remove(remote)
        drawn.append(remote.url)
    return drawn


def _by_weight(weighted: list[Remote], draw: Draw) -> Remote:
    """Select a remote with a probability proportional to its weight."""
    place = draw(sum(remote.weight for remote in weighted))
    for remote in weighted:
        place -= remote.weight
        if place < 0:
            return remote
    raise AssertionError("the random number exceeds the sum of the weights")


async def by_records(settings: ProxySettings, lookup: RecordLookup) -> list[Remote]:
    """Look up the members' SRV records, including plaintext ones if allowed. Raises StartError if there are none."""
    try:
        found = await look_up_client_urls(settings.srv_domain, settings.srv_name, settings.allows_insecure_srv, lookup)
    except PeerError as error:
        raise StartError(str(error)) from None
    return [Remote(url, record.priority, record.weight) for url, record in found]
