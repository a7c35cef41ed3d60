"""What `dualmode restore` sends to a scripted cluster, and what it reports when a step fails."""

import contextlib
import io
import threading
from types import SimpleNamespace

import pytest

from dualmode.client.core.link import finish
from dualmode.client.status import CallError
from dualmode.ctl.backup import restore_steps
from dualmode.ctl.backup.restore_steps import Request, Response, Transfer, step_patiently
from dualmode.ctl.errors import CommandError
from dualmode.ctl.invocation.global_flags import GlobalOptions
from dualmode.ctl.invocation.session import Session
from dualmode.errors import Code

ID, SHA256, WAIT_SECONDS = 7, b"hash", 5
OUTAGE, DENIED = CallError(Code.UNAVAILABLE, "no leader"), CallError(Code.PERMISSION_DENIED, "permission denied")
UNIMPLEMENTED = CallError(Code.UNIMPLEMENTED, "unknown service")
ABSENT = Response(members=[{"name": "m1"}, {"name": "m2", "error": "it is down", "is_transient": True}])
FULL = Response(members=[{"name": "m2", "error": "its disk is full"}])
UNCHANGED, UNKNOWN = "has changed no data", "may still complete the restore"


class Scripted:
    """A cluster of one member. `failures` has, by action, what the next calls raise or return instead of acting."""

    def __init__(self, monkeypatch, size=10):
        self.data, self.received = bytes(range(size)), b""
        self.failures, self.failures_after_acting = {}, {}
        self.has_switched = self.is_cancelled = False
        self.now, self.reported, self.calls, self._lock = 0.0, [], 0, threading.Lock()
        monkeypatch.setattr(restore_steps, "_CHUNK_BYTES", 4)
        monkeypatch.setattr(restore_steps, "time", SimpleNamespace(monotonic=lambda: 1000 + self.now))
        monkeypatch.setattr(restore_steps, "BLOCKING_LINK", self)
        monkeypatch.setattr(Session, "cluster", lambda session, link, endpoint: self._without_login(session))

    def _without_login(self, session):
        assert (session.options.user, session.options.password, session.options.auth_jwt_token) == ("", "", "")
        return self

    async def pause(self, seconds):
        self.now += seconds

    async def call(self, path, request, response_class, repeatable=False, timeout=None):
        if path.endswith("/Outcome"):
            return self._completed(self.has_switched and (request.id, request.sha256) == (ID, SHA256))
        with self._lock:
            self.calls += 1
            assert (path, repeatable) == ("/dualmodepb.Restore/Step", True)
            assert self.calls < 1000, "the command never ends"
            return self._fail(self.failures, request) or self._act_and_fail(request)

    def _fail(self, failures, request):
        failure = failures[request.action].pop(0) if failures.get(request.action) else None
        if isinstance(failure, BaseException):
            raise failure
        return failure

    def _act_and_fail(self, request):
        response = self._act(request)
        return self._fail(self.failures_after_acting, request) or response

    def _completed(self, is_completed):
        return Response(completed={"id": ID}) if is_completed else Response()

    def _act(self, request):
        if request.action == Request.BEGIN:
            fields = request.size, request.sha256, request.known_id, request.store_bytes
            assert fields == (len(self.data), SHA256, 3, 99)
            return Response(id=ID)
        assert request.id == ID
        if request.action == Request.CANCEL:
            self.is_cancelled = not self.has_switched
            return self._completed(self.has_switched)
        assert request.sha256 == SHA256
        if request.action == Request.SWITCH:
            self.has_switched = self.received == self.data
            return self._completed(self.has_switched)
        is_staged = self.received == self.data
        if request.offset == len(self.received):
            self.received += request.data
        return Response(members=[{"received_bytes": len(self.received), "is_staged": is_staged}])

    def restore(self):
        session = Session(GlobalOptions({"user": "root", "password": "old", "auth_jwt_token": "old"}))
        switch = Request(action=Request.SWITCH, size=len(self.data), sha256=SHA256, known_id=3, store_bytes=99)
        transfer = Transfer(session, self, io.BytesIO(self.data), switch, WAIT_SECONDS)
        finish(transfer.run(lambda completed: self.reported.append(completed.id)))


@pytest.mark.parametrize("size", [1, 10, 200], ids=["one chunk", "a few chunks", "many chunks at a time"])
@pytest.mark.parametrize("failure", [None, OUTAGE, ABSENT], ids=["no failure", "an outage", "an absent member"])
def test_a_restore_outlasts_short_failures_of_each_step(monkeypatch, size, failure):
    cluster = Scripted(monkeypatch, size)
    cluster.failures = {Request.BEGIN: [failure], Request.UPLOAD: [None, failure] * 5, Request.SWITCH: [failure]}
    cluster.restore()
    assert (cluster.has_switched, cluster.reported) == (True, [ID])


@pytest.mark.parametrize("action", [Request.BEGIN, Request.UPLOAD, Request.SWITCH])
@pytest.mark.parametrize(
    ("failure", "text", "seconds"),
    [
        (OUTAGE, "no leader", WAIT_SECONDS),
        (ABSENT, "^member m2 cannot take part: it is down", WAIT_SECONDS),
        (DENIED, "permission denied", 0),
        (FULL, "^member m2 cannot take part: its disk is full", 0),
        (UNIMPLEMENTED, "the endpoint cannot restore", 0),
    ],
)
def test_a_lasting_failure_cancels_the_restore(monkeypatch, capsys, action, failure, text, seconds):
    """The command waits only where that may help, and prints the reason once the wait has become unusual."""
    monkeypatch.setattr(restore_steps, "_USUAL_WAIT_SECONDS", 3)
    cluster = Scripted(monkeypatch)
    cluster.failures = {action: [failure] * 1000}
    with pytest.raises(CommandError, match=f"{text}.*{UNCHANGED}"):
        cluster.restore()
    assert (cluster.is_cancelled, cluster.reported) == (action != Request.BEGIN, [])
    assert cluster.now == pytest.approx(seconds, abs=0.5)
    waits = [line for line in capsys.readouterr().err.splitlines() if line.startswith(("waiting for up", "still"))]
    assert [text.removeprefix("^") in line for line in waits] == [False, True] * bool(seconds)


def test_a_short_wait_shows_no_error(monkeypatch, capsys):
    cluster = Scripted(monkeypatch)
    cluster.failures = {Request.BEGIN: [OUTAGE] * 10 + [ABSENT] * 10}
    cluster.restore()
    waits = [line for line in capsys.readouterr().err.splitlines() if "waiting for up" in line or "m2" in line]
    assert waits == ["waiting for up to 5 s until all members are ready"]


@pytest.mark.parametrize("failure", [OUTAGE, UNIMPLEMENTED])
@pytest.mark.parametrize(
    ("failures", "text"), [({Request.UPLOAD: [None, None, DENIED]}, UNCHANGED), ({Request.SWITCH: [DENIED]}, UNKNOWN)]
)
def test_without_a_cancellation_the_result_is_unknown_once_the_switch_was_sent(monkeypatch, failures, text, failure):
    cluster = Scripted(monkeypatch)
    cluster.failures = {action: list(some) for action, some in failures.items()} | {Request.CANCEL: [failure]}
    with pytest.raises(CommandError, match=text):
        cluster.restore()


@pytest.mark.parametrize("cancellation", [None, DENIED], ids=["the same password", "another password"])
def test_a_switch_whose_response_was_lost_is_reported_as_done(monkeypatch, cancellation):
    cluster = Scripted(monkeypatch)
    cluster.failures_after_acting, cluster.failures = {Request.SWITCH: [DENIED]}, {Request.CANCEL: [cancellation]}
    cluster.restore()
    assert cluster.reported == [ID]


@pytest.mark.parametrize("is_late", [False, True])
def test_an_interruption_reports_whether_the_cluster_has_switched(monkeypatch, capsys, is_late):
    cluster = Scripted(monkeypatch)
    (cluster.failures_after_acting if is_late else cluster.failures)[Request.SWITCH] = [KeyboardInterrupt()]
    with pytest.raises(KeyboardInterrupt):
        cluster.restore()
    assert (cluster.reported, UNCHANGED in capsys.readouterr().err) == ([ID] * is_late, not is_late)


def test_a_chunk_is_not_sent_again_while_a_member_is_absent(monkeypatch):
    """A member finds that the restore has ended only in a call without data."""
    cluster, chunk = Scripted(monkeypatch), Request(action=Request.UPLOAD, id=ID, sha256=SHA256, data=b"data")
    cluster.failures = {Request.UPLOAD: [ABSENT]}
    assert finish(step_patiently(cluster, chunk, WAIT_SECONDS)).members[0].received_bytes == 0


def test_a_member_that_restarts_during_the_upload_gets_the_file_again(monkeypatch):
    """The other member keeps what it has received."""
    cluster, act, complete = Scripted(monkeypatch, 200), Scripted._act, []

    def act_and_restart(cluster, request):
        if len(cluster.received) >= 100 and not complete:
            complete.append({"received_bytes": 200, "is_staged": True})
            cluster.received = b""
        response = act(cluster, request)
        return Response(members=[*complete, *response.members]) if response.members else response

    monkeypatch.setattr(Scripted, "_act", act_and_restart)
    cluster.restore()
    assert (cluster.has_switched, bool(complete)) == (True, True)


@pytest.mark.parametrize(("chunk_seconds", "most_in_flight"), [(0.0, 6), (5.0, 1)], ids=["quick", "slow"])
def test_chunks_share_only_a_quick_link_and_are_sent_once(monkeypatch, chunk_seconds, most_in_flight):
    cluster, offsets, in_flight = Scripted(monkeypatch, 200), [], []

    class Pool(contextlib.nullcontext):
        def __init__(self, *arguments):
            super().__init__(self)
            self.waiting = 0

        def submit(self, send, chunk):
            self.waiting += 1
            in_flight.append(self.waiting)

            def result():
                self.waiting -= 1
                return send(chunk)

            return SimpleNamespace(result=result)

    def act_slowly(cluster, request, act=Scripted._act):
        if request.data:
            cluster.now += chunk_seconds
            offsets.append(request.offset)
        return act(cluster, request)

    monkeypatch.setattr(restore_steps, "ThreadPoolExecutor", Pool)
    monkeypatch.setattr(Scripted, "_act", act_slowly)
    cluster.restore()
    assert (max(in_flight), offsets) == (most_in_flight, list(range(0, 200, 4)))
