"""Decides: who watches what, as a list that a person can read."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

from dualmode.member.watch.hub import WatchHub
from dualmode.member.watch.watcher import Watcher
from dualmode.peer.member_state import ClientWatches
from dualmode.rpc.calls import ClientCall

#: Watches that are looked at for one list: a few milliseconds, however many there are.
_WATCHES: Final = 10_000
#: Lines of one list: more than anybody reads.
_LINES: Final = 1_000


def client_watches(hub: WatchHub, user_of: Callable[[ClientCall], str]) -> list[ClientWatches]:
    """The watches of each client, those of one interval in one line."""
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
