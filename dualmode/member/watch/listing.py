"""The list of watches that the status page shows."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

from dualmode.member.watch.hub import WatchHub
from dualmode.member.watch.watcher import Watcher
from dualmode.peer.member_state import ClientWatches
from dualmode.rpc.calls import ClientCall

#: The most watches that one listing examines, which takes a few milliseconds.
_WATCHES: Final = 10_000
#: The most rows in one listing.
_LINES: Final = 1_000


def client_watches(hub: WatchHub, user_of: Callable[[ClientCall], str]) -> list[ClientWatches]:
    """Return one row per client and interval, with the number of its watches."""
    groups: dict[tuple[str, bytes, bytes | None], list[Watcher]] = {}
    watchers = (watcher for stream in hub.open_streams() for watcher in stream.watchers.values())
    for watcher in islice(watchers, _WATCHES):
        group = (watcher.stream.call.peer.address, watcher.low, watcher.high)
        if group in groups or len(groups) < _LINES:
            groups.setdefault(group, []).append(watcher)
    return [
        ClientWatches(
            client,
            user_of(together[0].stream.call),
            low,
            together[0].range_end,
            len(together),
            any(watcher.index is not hub.synced for watcher in together),
        )
        for (client, low, _), together in groups.items()
    ]
