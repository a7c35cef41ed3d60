"""The selection of a remote for each connection, and the schedule for probing inactive remotes.

Selection follows the rules of SRV records, as in etcd's gateway. Configured endpoints have priority 0 and no weight. A
remote that could not be reached is inactive, and is tried only after all active ones until it is reached again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from dualmode.proxy.endpoints.srv import Draw, Remote, pick


class Remotes:
    """A gateway's remotes and their states. Times are seconds on any one clock."""

    def __init__(self, remotes: Iterable[Remote], retry_delay_seconds: float) -> None:
        self._remotes = tuple({remote.url.address: remote for remote in remotes}.values())
        self.retry_delay_seconds = retry_delay_seconds
        #: When to probe each inactive remote.
        self._probe_at: dict[Remote, float] = {}
        self._turn = 0

    def __len__(self) -> int:
        return len(self._remotes)

    @property
    def active(self) -> list[Remote]:
        """The remotes that are tried first, in the configured order."""
        return [remote for remote in self._remotes if remote not in self._probe_at]

    def pick(self, draw: Draw, tried: Collection[Remote] = ()) -> Remote | None:
        """Select a remote that is not in `tried`, an active one if possible, or return None if there is none."""
        untried = [remote for remote in self._remotes if remote not in tried]
        left = [remote for remote in untried if remote not in self._probe_at] or untried
        if not left:
            return None
        picked = pick(left, draw, self._turn)
        self._turn += not picked.weight
        return picked

    def replace(self, remotes: Iterable[Remote]) -> None:
        """Replace the remotes, keeping the state of those that remain."""
        self._remotes = tuple({remote.url.address: remote for remote in remotes}.values())
        self._probe_at = {remote: at for remote, at in self._probe_at.items() if remote in self._remotes}

    def failed(self, remote: Remote, now: float) -> bool:
        """Deactivate `remote` for the retry delay, and return whether it was active."""
        was_active = remote not in self._probe_at
        self._probe_at[remote] = now + self.retry_delay_seconds
        return was_active

    def reached(self, remote: Remote) -> bool:
        """Activate `remote`, and return whether it was inactive."""
        return self._probe_at.pop(remote, None) is not None

    def due(self, now: float) -> list[Remote]:
        """Return the inactive remotes that are due for a probe."""
        return [remote for remote, at in self._probe_at.items() if at <= now]

    @property
    def next_probe_at(self) -> float | None:
        """The time of the next probe, or None if all remotes are active."""
        return min(self._probe_at.values(), default=None)
