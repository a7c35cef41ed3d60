"""Decides: the watches that one upstream stream has at its member: made, confirmed, grouped, cancelled."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from dualmode.api import etcdserverpb
from dualmode.proxy.sharing.watches import Kind, UpstreamWatch


def kind_of(request: Any) -> Kind:
    """Of a WatchCreateRequest."""
    kind = etcdserverpb.WatchCreateRequest()
    kind.CopyFrom(request)
    kind.ClearField("watch_id")
    kind.ClearField("start_revision")
    filters = sorted(set(request.filters))
    del kind.filters[:]
    kind.filters.extend(filters)
    return bytes(kind.SerializeToString(deterministic=True))


def resume_revision(revision: int) -> int:
    """Where to begin a watch that is to bring what is behind a revision: with that one, which riders have heard.

    Members answer no question of progress on a stream with a watch whose first revision is still to come.
    """
    return max(revision, 1)


class UpstreamTable:
    """Of one upstream stream; `send` takes WatchRequests for it."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self._next_id = 1
        self.by_id: dict[int, UpstreamWatch] = {}
        self.groups: dict[Kind, UpstreamWatch] = {}
        #: Watches on their own, by kind: they may meet their group.
        self.alone: dict[Kind, dict[UpstreamWatch, None]] = {}
        #: Creations that the member has not answered yet, oldest first (it answers in order).
        self.creating: dict[UpstreamWatch, None] = {}
        #: Cancels on their way to the member, by id, that a client waits for.
        self.ending: dict[int, UpstreamWatch] = {}

    def create(self, kind: Kind, request: Any, start_revision: int) -> UpstreamWatch:
        """Asks the member for a watch as a client's WatchCreateRequest has it, from a revision on."""
        upstream = UpstreamWatch(self._next_id, kind, request)
        self._next_id += 1
        self.by_id[upstream.id] = upstream
        self.creating[upstream] = None
        create = etcdserverpb.WatchCreateRequest()
        create.CopyFrom(request)
        create.watch_id = upstream.id
        create.start_revision = start_revision
        self._send(etcdserverpb.WatchRequest(create_request=create).SerializeToString())
        return upstream

    def take_created(self, watch_id: int, is_refused: bool) -> UpstreamWatch | None:
        """Whose creation is answered; a refusal names no watch. None for an answer to nothing we asked."""
        upstream = self.by_id.get(watch_id)
        if upstream is None or upstream not in self.creating:
            if not is_refused or not self.creating:
                return None
            upstream = next(iter(self.creating))
        del self.creating[upstream]
        return upstream

    def is_awaited(self, kind: Kind) -> bool:
        """Whether somebody is about to join this kind."""
        return any(one.kind == kind for one in self.creating)

    def cancel(self, upstream: UpstreamWatch) -> None:
        """Ends one, which is known no more."""
        self.await_end(upstream)
        self.send_cancel(upstream)

    def await_end(self, upstream: UpstreamWatch) -> None:
        """The member was asked to end it."""
        self.forget(upstream)
        if upstream.canceled_for is not None:
            self.ending[upstream.id] = upstream

    def send_cancel(self, upstream: UpstreamWatch) -> None:
        """Asks the member to end one, whatever becomes of it here."""
        cancel = etcdserverpb.WatchCancelRequest(watch_id=upstream.id)
        self._send(etcdserverpb.WatchRequest(cancel_request=cancel).SerializeToString())

    def forget(self, upstream: UpstreamWatch) -> None:
        """It is over at the member, or will be."""
        self.by_id.pop(upstream.id, None)
        if self.groups.get(upstream.kind) is upstream:
            del self.groups[upstream.kind]
        alone = self.alone.get(upstream.kind)
        if alone is not None:
            alone.pop(upstream, None)
            if not alone:
                del self.alone[upstream.kind]

    def mark_ungrouped(self, upstream: UpstreamWatch) -> None:
        """It is not where others of its kind are."""
        self.alone.setdefault(upstream.kind, {})[upstream] = None

    def meet(self, arrived: UpstreamWatch) -> None:
        """Those on their own that have come to the same revision go on as one, with their group if that is there."""
        alone = self.alone.get(arrived.kind)
        if not alone or arrived.id not in self.by_id:  # nobody rides on it any more
            return
        group = self.groups.get(arrived.kind)
        host = group if group is not None and group.position == arrived.position else arrived
        for upstream in [one for one in alone if one is not host and one.position == host.position]:
            for watch in list(upstream.members):
                upstream.drop(watch)
                host.take(watch)
                watch.upstream = host
            self.cancel(upstream)

    def resume(self, before: UpstreamWatch) -> None:
        """Asks another member for what one at a lost member had, from the first revision that somebody on it lacks."""
        watches = list(before.members)
        if not watches:
            return
        position = max(before.progress[0], min(watch.floor for watch in watches))
        upstream = self.create(before.kind, before.request, resume_revision(position))
        upstream.is_resumed, upstream.progress = True, (position, position)
        upstream.position = upstream.resumed_after = position
        for watch in watches:
            watch.is_silent = True
            watch.known_events = watch.sent_events
            watch.upstream = upstream
            upstream.take(watch)

    def confirm_resumed(self, upstream: UpstreamWatch) -> None:
        """The member has it: who rides on it was told so long ago."""
        upstream.is_created = True
        for watch in upstream.members:
            watch.is_silent = False
        if not upstream.members:
            self.cancel(upstream)
        elif upstream.kind in self.groups:
            self.mark_ungrouped(upstream)
        else:
            self.groups[upstream.kind] = upstream

    def forget_recent(self, kind: Kind) -> None:
        """What a group has kept for those about to join is of no use when nobody is."""
        group = self.groups.get(kind)
        if group is not None and group.recent and not self.is_awaited(kind):
            group.recent.clear()
