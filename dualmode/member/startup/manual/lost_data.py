"""Notice that a sole member belongs to a larger cluster, because it runs on an empty disk or an early copy.

The IDs follow from the options, so the first member of a grown cluster founds it again under the same ID. Its options
name no other host, so only the calls of the other members show that. The finding is stored in `member/lost-data`,
because those members may not call at the next start, as they do not once the operator has removed this one. Asking
them again would prove nothing: they may be down or restored by then, and this data would still lack their writes.
"""

from __future__ import annotations

import shlex
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

import trio

from dualmode.config.settings import MemberSettings
from dualmode.errors import LostDataError, PeerError
from dualmode.http.interface import RequestHead
from dualmode.member.directory import origin_record
from dualmode.member.server import MemberServer
from dualmode.member.state import restores
from dualmode.peer.client import PeerClient
from dualmode.peer.data_dir_identity import HEADER, Conflict, KnownDataDirs
from dualmode.peer.identity_headers import CLUSTER, addressee_of, sender_of
from dualmode.runtime import log
from dualmode.runtime.directories import write_durably
from dualmode.runtime.waking import WakeUp

_NAME: Final = "lost-data"
#: The pause after a call that was not confirmed.
_PAUSE_SECONDS: Final = 1.0

_log = log.get("member")


def refuse_if_lost(member_dir: Path) -> None:
    """Raise `LostDataError` if an earlier run has found that this data is not that of its cluster."""
    if (member_dir / _NAME).exists():
        raise _error(member_dir)


def _error(member_dir: Path) -> LostDataError:
    return LostDataError(
        "this member is alone, but other members count it in a cluster with the same ID, so its data is lost or an "
        "older copy. If its disk is not mounted, mount it. Otherwise save any writes that it has taken with "
        "`dualmode snapshot export DATA-DIR FILE`, move the data directory aside and replace the member, or force a "
        "new cluster on another if they have no quorum; see `dualmode help manual-clusters`. To keep this data as a "
        f"new cluster instead, stop the old members and run `rm {shlex.quote(str(member_dir.absolute() / _NAME))}`"
    )


class Callers:
    """The check of the members that call a sole member."""

    def __init__(self, settings: MemberSettings, member: MemberServer, data_dirs: KnownDataDirs) -> None:
        self._member_dir = settings.member_dir
        #: With TLS, a caller must name a server that has a certificate. It may itself have only a client's.
        self._schemes = ("https:", "unixs:") if all(url.is_tls for url in settings.cluster.peer_urls) else ("",)
        self._checks_certificates = settings.cluster.trusts_peers
        #: Whether these very files have served clients, which they do only after a check of the callers.
        self.has_served = origin_record.is_confirmed(settings.member_dir)
        self._member = member
        self._data_dirs = data_dirs
        self._called = WakeUp()
        self._suspect: tuple[int, tuple[str, ...]] = (0, ())
        #: Held while a caller is being asked.
        self.asking = trio.Lock()

    @property
    def is_alone(self) -> bool:
        """Whether the whole log names no other member. After a crash, the store may have yet to list them."""
        member = self._member
        is_applied = member.store.applied_index == member.replica.node.last_index
        return is_applied and [one.id for one in member.state.membership.members()] == [member.opened.member_id]

    def note(self, head: RequestHead) -> None:
        """Take note of a request for a stream, unless its sender was removed, or replaced by forcing or a restore."""
        if head.get(CLUSTER) != b"%x" % self._member.opened.cluster_id or not addressee_of(head) or not self.is_alone:
            return
        if self.has_served and self._member.state.accounts.is_enabled and not self._checks_certificates:
            # Without peer certificates, any process can send such a call and pose as its sender. Authentication keeps
            # that process from the keys, so it must not be able to stop a member whose data has already passed this
            # check.
            return
        (sender, urls), header, data_dirs = sender_of(head), head.get(HEADER), self._data_dirs
        conflict = data_dirs.conflict(sender, header)
        # Suppose that this member is the sole m1, and m2 calls it as a peer. That is expected after a recovery, which
        # leaves old members behind. A restore from a snapshot sets `begun_at`, a restore into a running member leaves a
        # record, and forcing begins an epoch. With none of the three, nothing explains m2's call.
        began_empty = data_dirs.own.begun_at == 0 and not restores.completed(self._member.store).id
        has_replaced_nothing = began_empty and data_dirs.epoch is None
        # Nor does a recovery explain a caller from this member's own epoch, which joined only after that recovery.
        is_same_epoch = header is not None and conflict is None  # etcd names no epoch.
        # In both cases this data lacks the addition of m2, unless it also has its removal, which m2 may have missed.
        is_forgotten = (has_replaced_nothing or is_same_epoch) and not self._member.state.membership.is_removed(sender)
        # If m2 knows m1 by another data directory, and this one comes from no restore, m1 has lost that directory.
        if is_forgotten or (began_empty and conflict is Conflict.SELF_REPLACED):
            self._suspect = sender, tuple(url for url in urls if url.startswith(self._schemes))
            self._called.set()

    async def run(self, client: PeerClient) -> NoReturn:
        """Raise `LostDataError` once a caller's own member list confirms its call."""
        while True:
            await self._called.wait()
            sender, urls = self._suspect
            async with self.asking:
                for url in urls[:4]:
                    with suppress(PeerError):
                        cluster_id, members = await client.members(url)
                        is_listed = any(one.id == sender != self._member.opened.member_id for one in members)
                        # Evidence: a server that the peer CA vouches for. Without TLS, any process could pose as one.
                        if cluster_id == self._member.opened.cluster_id and is_listed:
                            _log.error("a member that this one does not know counts it in its cluster", url=url)
                            with suppress(OSError):
                                write_durably(self._member_dir / _NAME, "")
                            raise _error(self._member_dir)
            await trio.sleep(_PAUSE_SECONDS)
