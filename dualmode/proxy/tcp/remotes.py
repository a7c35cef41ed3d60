"""Decides: which remote the next connection goes to, and when one that failed is looked at again.

The rule is that of SRV records, as in etcd's gateway. Endpoints that were named have priority 0 and no weight. A remote
that could not be connected is inactive: no client is sent there until a probe has reached it. Time and randomness are
arguments.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from dualmode.proxy.endpoints.srv import Draw, Remote, pick


class Remotes:
    """All remotes of a gateway, and which of them are active. Seconds are those of one clock, whichever it is."""

    def __init__(self, remotes: Iterable[Remote], retry_delay_seconds: float) -> None:
        self._remotes = tuple({remote.url.address: remote for remote in remotes}.values())
        self.retry_delay_seconds = retry_delay_seconds
        #: Of the inactive ones: when each is to be probed.
        self._probe_at: dict[Remote, float] = {}
        self._turn = 0

    def __len__(self) -> int:
        return len(self._remotes)

    @property
    def active(self) -> list[Remote]:
        """Those that clients are sent to, in the order they were given."""
        return [remote for remote in self._remotes if remote not in self._probe_at]

    @property
    def inactive(self) -> list[Remote]:
        """The others."""
        return [remote for remote in self._remotes if remote in self._probe_at]

    def pick(self, draw: Draw, tried: Collection[Remote] = ()) -> Remote | None:
        """The next remote for a connection that was at none of `tried`; None when none is left."""
        left = [remote for remote in self.active if remote not in tried]
        if not left:
            return None
        picked = pick(left, draw, self._turn)
        self._turn += not picked.weight
        return picked

    def replace(self, remotes: Iterable[Remote]) -> None:
        """These are the remotes from now on. What is known of one that stays holds."""
        self._remotes = tuple({remote.url.address: remote for remote in remotes}.values())
        self._probe_at = {remote: at for remote, at in self._probe_at.items() if remote in self._remotes}

    def failed(self, remote: Remote, now: float) -> bool:
        """It could not be connected: it is left alone for the retry delay. Whether it was active until now."""
        was_active = remote not in self._probe_at
        self._probe_at[remote] = now + self.retry_delay_seconds
        return was_active

    def reached(self, remote: Remote) -> bool:
        """It could be connected, so it is active. Whether it was not until now."""
        return self._probe_at.pop(remote, None) is not None

    def due(self, now: float) -> list[Remote]:
        """Inactive ones that are to be probed now."""
        return [remote for remote, at in self._probe_at.items() if at <= now]

    @property
    def next_probe_at(self) -> float | None:
        """When the first of them is due; None when all are active."""
        return min(self._probe_at.values(), default=None)
