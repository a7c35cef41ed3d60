"""The quota guard proposes one alarm at a time and retries after a failure."""

from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.maintenance.space_guard import SpaceGuard
from dualmode.member.state import requests
from dualmode.member.state.alarms import NOSPACE, Alarms
from dualmode.member.state.quota import Quota
from dualmode.rpc.calls import Reply
from dualmode.storage.mvcc.store import Store

MEMBER = 5
PUT = pb.PutRequest(key=b"k", value=b"v" * 1000)


class FakeLog:
    """A fake log that records proposed alarms and leaves their proposers waiting."""

    def __init__(self) -> None:
        self.alarms: list[Any] = []
        self.replies: list[Reply] = []
        self.propose_error: RpcError | None = None

    def propose(self, message: bytes, request: Any, reply: Reply) -> None:
        if self.propose_error is not None:
            raise self.propose_error
        assert requests.kind_of(request) == requests.ALARM
        assert pb.AlarmRequest.FromString(message) == request
        self.alarms.append(request)
        self.replies.append(reply)


@pytest.fixture
def log() -> FakeLog:
    return FakeLog()


@pytest.fixture
def guard(store: Store, log: FakeLog) -> SpaceGuard:
    return SpaceGuard(Quota(1000), store, Alarms(store), MEMBER, log.propose)


def assert_put_is_rejected(guard: SpaceGuard) -> None:
    with pytest.raises(RpcError) as caught:
        guard.admit(PUT, guard)
    assert caught.value == errors.NO_SPACE


def test_a_request_within_the_quota_is_admitted(guard: SpaceGuard, log: FakeLog) -> None:
    """The second argument of `admit` receives the reply and is unused here. `admit` raises if the quota is exceeded."""
    guard.admit(pb.PutRequest(key=b"k"), guard)
    guard.admit(pb.DeleteRangeRequest(key=b"k"), guard)
    assert log.alarms == []


def test_puts_over_the_quota_share_one_nospace_alarm_proposal(guard: SpaceGuard, log: FakeLog) -> None:
    assert_put_is_rejected(guard)
    assert_put_is_rejected(guard)
    (alarm,) = log.alarms
    assert (alarm.action, alarm.memberID, alarm.alarm) == (pb.AlarmRequest.ACTIVATE, MEMBER, NOSPACE)


def test_a_failed_alarm_proposal_is_retried(guard: SpaceGuard, log: FakeLog) -> None:
    """Each put over the quota tries to propose NOSPACE. The first proposal times out, and the second is refused."""
    assert_put_is_rejected(guard)
    log.replies[0].fail(errors.TIMEOUT())
    log.propose_error = errors.NO_LEADER
    assert_put_is_rejected(guard)
    log.propose_error = None
    assert_put_is_rejected(guard)
    assert len(log.alarms) == 2


def test_an_active_alarm_is_not_raised_again_until_disarmed(store: Store, log: FakeLog) -> None:
    alarms = Alarms(store)
    guard = SpaceGuard(Quota(1000), store, alarms, MEMBER, log.propose)
    assert_put_is_rejected(guard)
    store.begin_batch()
    alarms.apply(log.alarms[0])
    log.replies[0].reply(b"")
    assert_put_is_rejected(guard)
    assert len(log.alarms) == 1
    alarms.apply(pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=MEMBER, alarm=NOSPACE))
    assert_put_is_rejected(guard)
    assert len(log.alarms) == 2


def test_the_alarm_of_another_member_does_not_suppress_the_local_alarm(store: Store, log: FakeLog) -> None:
    alarms = Alarms(store)
    store.begin_batch()
    alarms.apply(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=MEMBER + 1, alarm=NOSPACE))
    assert_put_is_rejected(SpaceGuard(Quota(1000), store, alarms, MEMBER, log.propose))
    assert len(log.alarms) == 1
