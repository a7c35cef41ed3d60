"""The lease service as clients see it, following etcd's `v3rpc/lease.go` and `etcdserver/v3_server.go`."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors, limits
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.peer.renewal_batches import RETRY
from dualmode.rpc.local_calls import AwaitableReply
from tests.member.lease.fakes import FakeCall, FakeStream, LeaseHarness


def grant(leases: LeaseHarness, lease_id: int, ttl: int) -> Any:
    return leases.call(leases.service.grant, pb.LeaseGrantRequest(ID=lease_id, TTL=ttl))


def revoke(leases: LeaseHarness, lease_id: int) -> Any:
    return leases.call(leases.service.revoke, pb.LeaseRevokeRequest(ID=lease_id))


def time_to_live(leases: LeaseHarness, lease_id: int, keys: bool = False) -> Any:
    return leases.call(leases.service.time_to_live, pb.LeaseTimeToLiveRequest(ID=lease_id, keys=keys))


async def keep_alive(leases: LeaseHarness, *lease_ids: int) -> list[tuple[int, int]]:
    """Renew the leases on one stream and return (ID, TTL) for each, or raise the stream's error."""
    stream = FakeStream(*lease_ids)
    await leases.serve(stream)
    if stream.error is not None:
        raise stream.error
    assert all(response.header.revision == 5 for response in stream.responses)
    return [(response.ID, response.TTL) for response in stream.responses]


@pytest.fixture(autouse=True, params=[True, False], ids=["offered", "received"])
def delivery_mode(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run each test with keep-alives served both immediately and by the task, which must be equivalent."""
    monkeypatch.setattr(FakeStream, "offers", request.param)


async def test_grant_applies_the_minimum_ttl_and_rejects_invalid_requests(autojump_clock: Any) -> None:
    """`grant` takes the ID and the TTL. The harness has a minimum TTL of 2 s and is at revision 5."""
    leases = LeaseHarness()
    response = grant(leases, 9, 1)
    assert (response.ID, response.TTL, response.error, response.header.revision) == (9, 2, "", 5)
    assert grant(leases, 9, 1) == errors.LEASE_EXISTS
    assert grant(leases, 10, 9_000_000_001) == errors.LEASE_TTL_TOO_LARGE
    assert leases.rows.saved == {9: (2, 0)}  # the stored TTL, and no checkpoint


async def test_a_lease_without_an_id_gets_a_free_one(autojump_clock: Any) -> None:
    """The harness generates the IDs 0, 77, 78 and so on. 0 is invalid and 77 is taken."""
    leases = LeaseHarness()
    grant(leases, 77, 60)  # ID, TTL
    response = grant(leases, 0, 60)
    assert (response.ID, response.TTL) == (78, 60)


async def test_revoke_removes_the_lease_and_fails_for_unknown_ids(autojump_clock: Any) -> None:
    leases = LeaseHarness()
    grant(leases, 9, 60)
    assert revoke(leases, 9).header.revision == 5
    assert revoke(leases, 9) == errors.LEASE_NOT_FOUND
    assert revoke(leases, 0) == errors.LEASE_NOT_FOUND
    assert leases.rows.saved == {}


async def test_a_malformed_request_fails_with_internal(autojump_clock: Any) -> None:
    leases = LeaseHarness()
    with pytest.raises(RpcError) as caught:
        leases.service.grant(FakeCall(), b"\xff")
    assert caught.value.code is Code.INTERNAL


async def test_keep_alive_on_the_leader_renews_known_leases_and_returns_0_for_others(autojump_clock: Any) -> None:
    """Lease 9 has a TTL of 60 s. `keep_alive` renews the given IDs on one stream and returns (ID, TTL) for each."""
    leases = LeaseHarness()
    grant(leases, 9, 60)
    await trio.sleep(59)
    assert await keep_alive(leases, 9, 10, 0, 9) == [(9, 60), (10, 0), (0, 0), (9, 60)]
    await trio.sleep(59)
    assert time_to_live(leases, 9).TTL == 1


async def test_keep_alive_uses_the_new_ttl_of_a_regranted_lease(autojump_clock: Any) -> None:
    """The service caches each keep-alive's response, which must not outlive its lease. The results are (ID, TTL)."""
    leases = LeaseHarness()
    grant(leases, 9, 60)
    assert await keep_alive(leases, 9, 9) == [(9, 60), (9, 60)]
    revoke(leases, 9)
    assert await keep_alive(leases, 9) == [(9, 0)]
    grant(leases, 9, 70)
    assert await keep_alive(leases, 9, 9) == [(9, 70), (9, 70)]


@pytest.mark.parametrize("message", [b"\x08\x89\x00", b"\x08\x09\x10\x01", b"\x08\x07\x08\x09"])
async def test_a_keep_alive_with_an_unusual_encoding_is_accepted(autojump_clock: Any, message: bytes) -> None:
    """Each message means ID 9: as an overlong varint, with an unknown field, or after an earlier value of the field."""
    leases = LeaseHarness()
    grant(leases, 9, 60)
    stream = FakeStream()
    stream.requests.append(message)
    await leases.serve(stream)
    assert [(response.ID, response.TTL) for response in stream.responses] == [(9, 60)]


async def test_keep_alives_wait_while_the_client_does_not_read(autojump_clock: Any) -> None:
    leases = LeaseHarness()
    grant(leases, 9, 60)
    stream = FakeStream(9)
    stream.unsent_bytes = limits.STREAM_UNSENT_BYTES + 1
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leases.serve, stream)
        await trio.sleep(10)
        assert stream.responses == []
        stream.unsent_bytes = 0
    assert [(response.ID, response.TTL) for response in stream.responses] == [(9, 60)]


async def test_keep_alive_of_an_expired_lease_waits_for_its_revocation(autojump_clock: Any) -> None:
    """A TTL of 0 is reported only once the lease is really gone. Lease 9 has a TTL of 5 s."""
    leases = LeaseHarness()
    grant(leases, 9, 5)
    await trio.sleep(5)
    responses: list[tuple[int, int]] = []

    async def renew() -> None:
        responses.extend(await keep_alive(leases, 9))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(renew)
        await trio.testing.wait_all_tasks_blocked()
        assert responses == []
        revoke(leases, 9)
    assert responses == [(9, 0)]


async def test_keep_alive_of_an_expired_lease_succeeds_after_a_leader_change(autojump_clock: Any) -> None:
    """The keep-alive waits for the revocation.

    When this member steps down, it is forwarded to the new leader instead.
    """
    leases = LeaseHarness()
    grant(leases, 9, 5)  # ID, TTL
    await trio.sleep(5)
    leases.leader.keep_alive_result = 5
    responses: list[tuple[int, int]] = []

    async def renew() -> None:
        responses.extend(await keep_alive(leases, 9))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(renew)
        await trio.testing.wait_all_tasks_blocked()
        leases.lessor.demote()
    assert responses == [(9, 5)]


async def test_keep_alive_of_an_expired_lease_times_out_if_it_is_never_revoked(autojump_clock: Any) -> None:
    leases = LeaseHarness()
    grant(leases, 9, 5)  # ID, TTL
    await trio.sleep(5)
    with pytest.raises(RpcError) as caught:
        await keep_alive(leases, 9)
    assert caught.value == errors.TIMEOUT
    assert trio.current_time() >= 12  # the TTL plus the request timeout of 7 s


@pytest.mark.parametrize(
    ("leader_result", "expected"),
    [(30, [(9, 30)]), (0, [(9, 0)]), (errors.NO_LEADER, errors.TIMEOUT())],
)
async def test_keep_alive_on_a_follower_is_forwarded_to_the_leader(
    autojump_clock: Any, leader_result: Any, expected: Any
) -> None:
    """The client gets (lease ID, the leader's TTL).

    If the leader is unreachable, the follower retries until the request times out.
    """
    leases = LeaseHarness(is_primary=False)
    leases.leader.keep_alive_result = leader_result
    if isinstance(expected, RpcError):
        with pytest.raises(RpcError) as caught:
            await keep_alive(leases, 9)
        assert caught.value == expected
    else:
        assert await keep_alive(leases, 9) == expected


async def test_lease_requests_that_time_out_without_a_leader_fail_with_no_leader(autojump_clock: Any) -> None:
    leases, call = LeaseHarness(is_primary=False), FakeCall()
    leases.leader.is_known = False
    leases.leader.keep_alive_result = leases.leader.time_to_live_result = errors.NO_LEADER
    with pytest.raises(RpcError, match="no leader"):
        await keep_alive(leases, 9)
    assert trio.current_time() == pytest.approx(7, abs=0.1)
    leases.service.time_to_live(call, pb.LeaseTimeToLiveRequest(ID=9).SerializeToString())
    await call.run_spawned()
    assert call.error == errors.NO_LEADER


async def test_keep_alive_on_an_unconfirmed_leader_requires_a_quorum(autojump_clock: Any) -> None:
    """Unconfirmed means that no quorum has recently acknowledged this leader.

    If the check keeps failing, it times out.
    """
    leases = LeaseHarness()
    grant(leases, 9, 60)
    leases.leader.is_confirmed = False
    assert await keep_alive(leases, 9) == [(9, 60)]
    assert leases.leader.confirmations == 1
    leases.leader.confirm_error = errors.LEADER_CHANGED
    with pytest.raises(RpcError) as caught:
        await keep_alive(leases, 9)
    assert caught.value == errors.TIMEOUT


async def test_keep_alive_clears_a_checkpoint_before_responding(autojump_clock: Any) -> None:
    """A checkpoint records a remaining TTL for the next leader, so a renewal must reset it to 0 through the log."""
    leases = LeaseHarness(applies_immediately=False)
    leases.lessor.grant(9, 1000, trio.current_time())
    leases.lessor.checkpoint(9, 600)  # ID, remaining TTL
    responses: list[tuple[int, int]] = []

    async def renew() -> None:
        responses.extend(await keep_alive(leases, 9))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(renew)
        await trio.testing.wait_all_tasks_blocked()
        assert responses == []
        leases.apply()  # apply the proposed reset
    assert responses == [(9, 1000)]
    lease = leases.lessor.get(9)
    assert lease is not None
    assert lease.remaining_seconds == 0
    assert leases.rows.saved == {9: (1000, 0)}


def propose_due_checkpoint(leases):
    [(lease_id, remaining_seconds)] = leases.lessor.due_checkpoints(trio.current_time(), 10)
    request = pb.LeaseCheckpointRequest(checkpoints=[pb.LeaseCheckpoint(ID=lease_id, remaining_TTL=remaining_seconds)])
    leases.propose(request.SerializeToString(), request, AwaitableReply())


@pytest.mark.parametrize("is_lost", [False, True])
async def test_clearing_a_checkpoint_does_not_cover_a_later_one(autojump_clock, is_lost):
    """The disk is so slow that each attempt to renew ends before its entry is applied."""
    leases = LeaseHarness(applies_immediately=False, checkpoint_interval_seconds=300)
    lease = leases.lessor.grant(9, 1000, trio.current_time())
    await trio.sleep(300)
    propose_due_checkpoint(leases)
    await trio.sleep(295)
    assert await leases.service.renew_as_leader([9]) == [RETRY]
    await trio.sleep(5)
    propose_due_checkpoint(leases)
    leases.apply(leave=1)
    if is_lost:
        leases.proposed.clear()

    assert await leases.service.renew_as_leader([9]) == [RETRY]
    leases.apply()
    assert await leases.service.renew_as_leader([9]) == [1000]
    assert lease.span_seconds == 1000


async def test_keep_alive_clears_an_in_flight_checkpoint(autojump_clock: Any) -> None:
    """The checkpoint has the old remaining TTL and is applied after the keep-alive, so the next leader would use it."""
    leases = LeaseHarness(applies_immediately=False, checkpoint_interval_seconds=300)
    lease = leases.lessor.grant(9, 1000, trio.current_time())
    await trio.sleep(400)
    propose_due_checkpoint(leases)

    async def apply_soon() -> None:
        await trio.testing.wait_all_tasks_blocked()
        leases.apply()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(apply_soon)
        assert await keep_alive(leases, 9) == [(9, 1000)]
    assert lease.span_seconds == 1000
    assert not lease.has_checkpoint


async def test_keep_alive_fails_when_the_checkpoint_cannot_be_cleared(autojump_clock: Any) -> None:
    """A renewal must reset the checkpointed remaining TTL (600 s of 1,000) through the log.

    That proposal fails here.
    """
    leases = LeaseHarness(applies_immediately=False)
    leases.lessor.grant(9, 1000, trio.current_time())
    leases.lessor.checkpoint(9, 600)

    async def fail_proposal() -> None:
        await trio.testing.wait_all_tasks_blocked()
        leases.proposed.popleft()[2].fail(errors.TIMEOUT())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(fail_proposal)
        with pytest.raises(RpcError) as caught:
            await keep_alive(leases, 9)
    assert caught.value == errors.TIMEOUT


async def test_time_to_live_reports_the_remaining_ttl_and_attached_keys(autojump_clock: Any) -> None:
    leases = LeaseHarness()
    grant(leases, 9, 60)
    leases.rows.keys[9] = [b"a", b"b"]
    await trio.sleep(1.5)
    response = time_to_live(leases, 9)
    assert (response.ID, response.TTL, response.grantedTTL, list(response.keys)) == (9, 58, 60, [])
    assert response.header.revision == 5
    assert list(time_to_live(leases, 9, keys=True).keys) == [b"a", b"b"]
    call, request = FakeCall(), pb.LeaseTimeToLiveRequest(ID=10)
    leases.service.time_to_live(call, request.SerializeToString())
    await call.run_spawned()
    unknown = leases.outcome(call, request)
    assert (unknown.ID, unknown.TTL, unknown.grantedTTL, unknown.header.revision) == (10, -1, 0, 5)


@pytest.mark.parametrize("reason", ["unconfirmed", "behind", "expired"])
async def test_a_replaced_leader_does_not_report_a_ttl(autojump_clock: Any, reason: str) -> None:
    """A leader checks with a quorum if it was not confirmed recently, has entries to apply, or sees the lease expired.

    The check finds another leader, which never responds here, so the query times out.
    """
    leases = LeaseHarness()
    grant(leases, 9, 60)
    await trio.sleep(62 if reason == "expired" else 1)
    leases.leader.is_confirmed, leases.leader.is_caught_up = reason != "unconfirmed", reason != "behind"
    leases.leader.confirm_error = errors.LEADER_CHANGED
    call = FakeCall()
    leases.service.time_to_live(call, pb.LeaseTimeToLiveRequest(ID=9).SerializeToString())
    assert call.message is None
    await call.run_spawned()
    assert call.error == errors.TIMEOUT


@pytest.mark.parametrize(
    ("leader_result", "expected"),
    [
        (pb.LeaseTimeToLiveResponse(ID=9, TTL=3, grantedTTL=60, keys=[b"a"]), (9, 3, 60)),
        (errors.LEASE_NOT_FOUND, (9, -1, 0)),
        (errors.NO_LEADER, errors.TIMEOUT()),
    ],
)
async def test_time_to_live_on_a_follower_is_forwarded_to_the_leader(
    autojump_clock: Any, leader_result: Any, expected: Any
) -> None:
    """`expected` is (ID, TTL, granted TTL).

    An unknown lease has a TTL of -1, and with an unreachable leader the query times out.
    """
    leases = LeaseHarness(is_primary=False)
    leases.leader.time_to_live_result = leader_result
    call, request = FakeCall(), pb.LeaseTimeToLiveRequest(ID=9)
    leases.service.time_to_live(call, request.SerializeToString())
    await call.run_spawned()
    result = leases.outcome(call, request)
    if isinstance(expected, RpcError):
        assert result == expected
    else:
        assert (result.ID, result.TTL, result.grantedTTL) == expected
        assert result.header.revision == 5


@pytest.mark.parametrize(("leader_revision", "expected_revision"), [(0, 5), (6, 6)])
async def test_keys_from_the_leader_are_not_reported_at_a_later_revision(
    autojump_clock: Any, leader_revision: int, expected_revision: int
) -> None:
    """A client that watches the keys from the next revision must see every change. etcd leaders omit their revision.

    In that case (0), the follower reports its own revision from before it forwarded the query, which is 5.
    """
    leases = LeaseHarness(is_primary=False)
    request = pb.LeaseTimeToLiveRequest(ID=9, keys=True)

    async def respond(lease_id: int, with_keys: bool) -> Any:
        await trio.lowlevel.checkpoint()
        leases.revision = 8  # applied locally while the response was in flight
        result = pb.LeaseTimeToLiveResponse(ID=9, TTL=3, keys=[b"a"])
        result.header.revision = leader_revision
        return result

    leases.leader.time_to_live = respond  # type: ignore[method-assign]
    call = FakeCall()
    leases.service.time_to_live(call, request.SerializeToString())
    await call.run_spawned()
    assert leases.outcome(call, request).header.revision == expected_revision


async def test_time_to_live_on_a_follower_times_out(autojump_clock: Any) -> None:
    leases = LeaseHarness(is_primary=False)

    async def never_respond(lease_id: int, with_keys: bool) -> Any:
        await trio.sleep_forever()

    leases.leader.time_to_live = never_respond  # type: ignore[method-assign]
    call = FakeCall()
    leases.service.time_to_live(call, pb.LeaseTimeToLiveRequest(ID=9).SerializeToString())
    await call.run_spawned()
    assert call.error == errors.TIMEOUT


async def test_leases_are_listed_in_expiry_order(autojump_clock: Any) -> None:
    leases = LeaseHarness()
    for lease_id, ttl in ((1, 60), (2, 30), (3, 90)):
        grant(leases, lease_id, ttl)
    response = leases.call(leases.service.leases, pb.LeaseLeasesRequest())
    assert [lease.ID for lease in response.leases] == [2, 1, 3]
    assert response.header.revision == 5


async def test_the_service_exposes_the_five_lease_methods(autojump_clock: Any) -> None:
    assert [method.path for method in LeaseHarness().service.methods()] == [
        b"/etcdserverpb.Lease/Lease" + name for name in (b"Grant", b"Revoke", b"KeepAlive", b"TimeToLive", b"Leases")
    ]
