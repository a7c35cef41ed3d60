"""Requested progress is trusted only from a member that reports it after the events, and is never awaited forever."""

import time
from collections import deque
from itertools import cycle

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core import watching
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.endpoints import ServerEndpoint
from dualmode.client.core.link import finish
from dualmode.client.status import CallError
from dualmode.urls import parse_address

#: The IDs of the members. RESTRICTED shows its status only to root.
OLD, NEW, RESTRICTED = 1, 2, 3
VERSIONS = {OLD: "3.4.23", NEW: "3.5.30"}
#: The watched key changes at the first revision, and the cluster is at the second.
CHANGED, NEWEST = 7, 10


class Stream:
    """A watch that is behind: it sends its event only after a progress request."""

    def __init__(self, link, server):
        self.link, self.server, self.metadata = link, server, ()
        self.member, self.messages, self.is_behind = next(link.watches[server.url.port]), deque(), True

    def respond(self, **fields):
        header = pb.ResponseHeader(member_id=self.member, revision=NEWEST)
        self.messages.append(pb.WatchResponse(header=header, **fields).SerializeToString())

    def send(self, message):
        request = pb.WatchRequest.FromString(message)
        if request.HasField("create_request"):
            self.is_behind = request.create_request.start_revision <= CHANGED
            self.respond(created=True)
        elif self.link.responds(self):
            if self.is_behind and self.member != OLD:
                self.respond(events=[{"kv": {"key": b"key", "mod_revision": CHANGED}}])
            self.respond()

    async def receive(self, timeout):
        if not self.messages:
            time.sleep(timeout)  # noqa: ASYNC251 - like the blocking driver, it has no event loop
            raise TimeoutError
        return self.messages.popleft()

    def cancel(self):
        pass


class Link:
    """Endpoints at the ports 1, 2 and so on. Each is a pair: the members that get its watches, and its other calls."""

    is_closed = False

    def __init__(self, *endpoints):
        self.watches = {port: cycle(members) for port, (members, _) in enumerate(endpoints, 1)}
        self.calls = {port: cycle(members) for port, (_, members) in enumerate(endpoints, 1)}
        servers = [ServerEndpoint(parse_address(f"http://127.0.0.1:{port}"), None) for port in self.calls]
        self.cluster, self.streams = Cluster(self, servers, "", "", 60), []
        self.responds = lambda stream: True

    def stream(self, server, *_):
        self.streams.append(Stream(self, server))
        return self.streams[-1]

    async def unary(self, server, path, *_):
        if not path.endswith("Status"):
            return pb.RangeResponse(header={"revision": NEWEST}).SerializeToString()
        if (member := next(self.calls[server.url.port])) == RESTRICTED:
            raise CallError(errors.Code.PERMISSION_DENIED, errors.PERMISSION_DENIED.message)
        return pb.StatusResponse(header={"member_id": member}, version=VERSIONS[member]).SerializeToString()

    async def pause(self, seconds):
        pass

    def watch(self):
        responses = watching.Responses(self.cluster, b"key", b"", 2)
        finish(responses.begin())
        return responses


def catch_up(responses):
    """Ask for progress, and return the revisions of the events that precede it."""
    newest, revisions, deadline = finish(responses.await_current_revision()), [], time.monotonic() + 20
    while responses.next_revision <= newest:
        revisions += [event.kv.mod_revision for event in finish(responses.next(deadline)).events]
    return revisions


@pytest.mark.parametrize("other", [NEW, RESTRICTED])
def test_another_member_behind_a_balancer_does_not_vouch_for_an_old_one(other):
    with pytest.raises(CallError, match=r"etcd 3\.4\.23"):
        catch_up(Link(([OLD], [other, other, OLD])).watch())


@pytest.mark.parametrize(("member", "calls"), [(NEW, [OLD, OLD, NEW]), (RESTRICTED, [RESTRICTED])])
def test_a_recent_member_is_asked(member, calls):
    assert catch_up(Link(([member], calls)).watch()) == [CHANGED]


@pytest.mark.parametrize("other", [NEW, RESTRICTED])
def test_a_watch_follows_the_client_to_the_member_whose_version_it_can_check(other):
    link = Link(([OLD], [OLD]), ([other], [other]))
    responses = link.watch()
    link.cluster.skip(link.cluster.servers[0])
    assert catch_up(responses) == [CHANGED]


def test_progress_is_discarded_if_a_proxy_has_moved_the_watch_to_another_member():
    link = Link(([NEW], [NEW]))
    responses = link.watch()
    link.streams[0].member = OLD
    assert catch_up(responses) == [CHANGED]


def test_progress_is_refused_if_the_version_of_the_watchs_member_stays_unknown():
    with pytest.raises(CallError, match="version is unknown"):
        catch_up(Link(([OLD], [NEW])).watch())


@pytest.mark.parametrize(
    ("is_ignored", "message"), [(True, "ignores progress requests"), (False, "neither events nor progress")]
)
def test_the_wait_for_progress_ends_and_leaves_the_watch_usable(monkeypatch, is_ignored, message):
    monkeypatch.setattr(watching, "_PROGRESS_RETRY_SECONDS", 0.01)
    monkeypatch.setattr(watching, "IGNORED_SECONDS", 0.05 if is_ignored else 60)
    monkeypatch.setattr(watching, "_MAX_SILENCE_SECONDS", 60 if is_ignored else 0.05)
    link = Link(([NEW], [NEW]))
    link.responds = lambda stream: False
    responses = link.watch()
    with pytest.raises(CallError, match=message):
        catch_up(responses)
    link.responds = lambda stream: True
    assert catch_up(responses) == [CHANGED]


def test_a_member_that_is_only_busy_with_the_history_is_waited_for(monkeypatch):
    monkeypatch.setattr(watching, "_PROGRESS_RETRY_SECONDS", 0.01)
    link = Link(([NEW], [NEW]))
    responses = link.watch()
    link.responds = lambda stream: len(link.streams) > 1  # from the probe on
    assert not finish(responses.ignores_progress(NEWEST, watching.IGNORED_SECONDS + 1))
    assert catch_up(responses) == [CHANGED]
