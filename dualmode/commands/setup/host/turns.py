"""The cluster as a host sees it, and the turns in which hosts restart their members."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final
from urllib.parse import urlsplit

from dualmode.commands.setup.host.manifest import Manifest
from dualmode.commands.setup.host.members import LOADED_PATH, CallError, Port, Response, for_each
from dualmode.commands.setup.host.rules import Member, Survey, Wait, wait_before_restart

#: The lock is a lease with this ID, so no application sees a key. It only has to cover the time from a host's check
#: until its member stops being ready. From then on, the same check holds the other hosts back.
_LEASE: Final = int.from_bytes(b"dm-setup")
_LEASE_SECONDS: Final = 20
#: A check that takes longer leaves too little of the lease for the member to stop.
_CHECK_SECONDS: Final = 8.0
#: Without a ready member for this long, there is no quorum to lose. An election is much shorter.
_NO_QUORUM_SECONDS: Final = 10.0
_STOP_SECONDS: Final = 1.0


class Cluster:
    """The members of a host file's cluster, reached with this host's certificates."""

    def __init__(self, file: Manifest, clients: Port, peers: Port) -> None:
        self._file, self.clients, self.peers = file, clients, peers
        #: The hosts that were last seen to be ready.
        self._ready = list(file.hosts)
        self._members: Sequence[Member] = ()
        self._unready_since: float | None = None
        self._locked_at = float("-inf")

    def call(self, method: str, **fields: Any) -> dict[str, Any]:
        """Call a method of the JSON API. Raises CallError."""
        return self.clients.call(self._ready, method, **fields)

    def survey(self) -> Survey:
        """Check all members."""
        file = self._file
        health = for_each([file.host, *file.hosts, *(one.host for one in self._members)], self._health)
        self._ready = [host for host, response in health.items() if response.is_ok]
        try:
            listed = self.call("cluster/member/list", linearizable=True)["members"]
        except CallError:
            return Survey([], health)
        self._members = [
            Member(str(urlsplit(one["peerURLs"][0]).hostname), one["ID"], not one.get("isLearner")) for one in listed
        ]
        unchecked = [one.host for one in self._members if one.host not in health]
        return Survey(self._members, health | for_each(unchecked, self._health))

    def _health(self, host: str) -> Response:
        if host != self._file.host:
            if (peer := self.peers.request(host, "/version")).is_refused:
                time.sleep(_STOP_SECONDS)  # A member that is stopping closes connections too, but only briefly.
                peer = self.peers.request(host, "/version")
            if not peer.is_ok:
                return peer
        # A member that is waiting to start closes connections too, so only its peer port shows a refusal.
        return replace(self.clients.request(host, "/readyz"), is_refused=False)

    def remove_departed(self, survey: Survey) -> Wait | None:
        """Remove the members of removed hosts. Return None if `survey` lists none."""
        for member in survey.members:
            if member.host in self._file.removed:
                # A running member would join again, unless every host has revoked its certificate.
                if not survey.health[member.host].is_silent and not self._is_revoked_everywhere(survey):
                    return Wait(f"{member.host} to stop: apply its file", needs_other_file=True)
                try:
                    self.call("cluster/member/remove", ID=member.id)
                except CallError as error:
                    return Wait(f"the removal of {member.host} ({error})")
                return Wait(f"the removal of {member.host}")
        return None

    def _is_revoked_everywhere(self, survey: Survey) -> bool:
        reports = self.clients.request_all(set(survey.voters) - set(self._file.removed), LOADED_PATH).values()
        return all(set(self._file.revoked_serials) <= set(one.json().get("revoked_serials", ())) for one in reports)

    def move_leader_from(self, hosts: Sequence[str], survey: Survey) -> None:
        """Make this host's member the leader if one of `hosts` is, so that shutting that out pauses no write."""
        for own in (one for one in survey.members if one.host == self._file.host):
            for host in hosts:
                with suppress(CallError):  # Only the leader accepts this.
                    self.clients.call([host], "maintenance/transfer-leadership", targetID=own.id)

    def take_turn(self, is_starting: bool) -> Wait | None:
        """Return None if the running member may restart immediately. `is_starting` is whether it has yet to serve."""
        survey = self.survey()
        if not survey.members:
            return self._wait_without_quorum(survey, is_starting)
        self._unready_since = None
        if wait := self.remove_departed(survey) or wait_before_restart(self._file, survey):
            return wait
        began_at = time.monotonic()
        if wait := self._lock():
            return wait
        # Another host may have restarted since the first check. This one is wrong only if a member fails right after.
        survey = self.survey()
        wait = wait_before_restart(self._file, survey) if survey.members else Wait("a quorum")
        if not wait and time.monotonic() - began_at > _CHECK_SECONDS:
            wait = Wait("the members to respond faster")
        if wait:
            self.end_turn()
        return wait

    def _wait_without_quorum(self, survey: Survey, is_starting: bool) -> Wait | None:
        own = survey.health[self._file.host]
        if self._ready or not (is_starting or own.status):  # This host may just be unable to see the quorum.
            self._unready_since = None
            return survey.wait_for(self._file.host) if not own.is_ok else Wait("the member list")
        self._unready_since = self._unready_since or time.monotonic()
        return Wait("a quorum") if time.monotonic() - self._unready_since < _NO_QUORUM_SECONDS else None

    def _lock(self) -> Wait | None:
        began_at = time.monotonic()
        try:
            self.call("lease/grant", ID=_LEASE, TTL=_LEASE_SECONDS)
        except CallError as error:
            if "space exceeded" in str(error):
                # A full cluster grants no lease, but needs a restart to raise its quota. The clock then gives turns.
                turn, seconds = divmod(time.time(), _LEASE_SECONDS + _CHECK_SECONDS)
                is_own = sorted(self._file.hosts)[int(turn) % len(self._file.hosts)] == self._file.host
                return None if is_own and seconds < _CHECK_SECONDS else Wait("this host's turn")
            return Wait("another host's restart" if "already exists" in str(error) else f"the lock ({error})")
        self._locked_at = began_at
        return None

    def end_turn(self) -> None:
        """Release the lock, unless it may have expired and now be another host's."""
        if time.monotonic() - self._locked_at < _LEASE_SECONDS - _CHECK_SECONDS:
            with suppress(CallError):  # It expires anyway.
                self.call("lease/revoke", ID=_LEASE)
        self._locked_at = float("-inf")
