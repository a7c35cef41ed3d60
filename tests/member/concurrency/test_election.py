"""The Election service: campaigns, proclaimed values and observers."""

from typing import Any

import trio

from dualmode import errors
from dualmode.api import v3electionpb as pb
from dualmode.errors import Code, RpcError
from tests.member.concurrency.client import FakeStream, MemberClient

NOT_LEADER = RpcError(Code.UNKNOWN, "election: not leader")


async def grant(client: MemberClient, lease: int) -> int:
    await client.call("LeaseGrant", ID=lease, TTL=60)
    return lease


async def campaign(client: MemberClient, lease: int, value: bytes, name: bytes = b"e") -> Any:
    return (await client.call("Campaign", name=name, lease=await grant(client, lease), value=value)).leader


async def test_a_campaign_creates_the_leader_key(client: MemberClient) -> None:
    lease = await grant(client, 0xAB)
    response = await client.call("Campaign", name=b"e", lease=lease, value=b"v")
    assert response.leader == pb.LeaderKey(name=b"e", key=b"e/ab", rev=2, lease=0xAB)
    assert response.header.revision == 2
    kv = (await client.call("Leader", name=b"e")).kv
    assert (kv.key, kv.value, kv.lease) == (b"e/ab", b"v", 0xAB)


async def test_a_campaign_without_a_lease_gets_a_new_one(client: MemberClient) -> None:
    leader = (await client.call("Campaign", name=b"e", value=b"v")).leader
    assert (await client.call("LeaseTimeToLive", ID=leader.lease)).grantedTTL == 60


async def test_campaigning_again_updates_the_value_and_keeps_the_position(client: MemberClient) -> None:
    """`campaign` grants lease 1 and campaigns with it. The position in the queue is the key's create revision."""
    leader = await campaign(client, 1, b"a")
    again = await client.call("Campaign", name=b"e", lease=1, value=b"b")
    assert again.leader == leader
    kv = (await client.call("Leader", name=b"e")).kv
    assert (kv.value, kv.create_revision, kv.version) == (b"b", 2, 2)


async def test_the_next_candidate_leads_when_the_leader_resigns(client: MemberClient) -> None:
    leader = await campaign(client, 1, b"a")
    waiting = client.start_call("Campaign", name=b"e", lease=await grant(client, 2), value=b"b")
    await client.wait_for_keys(2)
    assert (await client.call("Leader", name=b"e")).kv.value == b"a"
    await client.call("Resign", leader=leader)
    assert (await client.response("Campaign", waiting)).leader.lease == 2
    assert (await client.call("Leader", name=b"e")).kv.value == b"b"


async def test_a_canceled_campaign_withdraws_the_candidate(client: MemberClient) -> None:
    await campaign(client, 1, b"a")
    waiting = client.start_call("Campaign", name=b"e", lease=await grant(client, 2), value=b"b")
    await client.wait_for_keys(2)
    waiting.disconnect()
    assert await client.wait_for_keys(1) == [b"e/1"]


async def test_only_the_leader_can_proclaim_a_value(client: MemberClient) -> None:
    """A leader key with another create revision (`rev`) does not identify the leader."""
    leader = await campaign(client, 1, b"a")
    response = await client.call("Proclaim", leader=leader, value=b"b")
    assert response.header.revision == 3
    assert (await client.call("Leader", name=b"e")).kv.value == b"b"
    leader.rev += 1
    assert await client.expect_error("Proclaim", leader=leader, value=b"c") == NOT_LEADER


async def test_resigning_twice_succeeds(client: MemberClient) -> None:
    leader = await campaign(client, 1, b"a")
    for revision in (3, 3):
        assert (await client.call("Resign", leader=leader)).header.revision == revision
    assert await client.expect_error("Leader", name=b"e") == RpcError(Code.UNKNOWN, "election: no leader")


async def test_errors_match_etcd(client: MemberClient) -> None:
    missing = RpcError(Code.UNKNOWN, '"leader" field must be provided')
    assert await client.expect_error("Proclaim", value=b"v") == missing
    assert await client.expect_error("Resign") == missing
    leader = pb.LeaderKey(name=b"e", rev=1, lease=1)
    assert await client.expect_error("Resign", leader=leader) == RpcError(Code.UNKNOWN, errors.EMPTY_KEY.message)
    no_lease = RpcError(Code.UNKNOWN, errors.LEASE_NOT_FOUND.message)
    assert await client.expect_error("Campaign", name=b"e", lease=9) == no_lease


async def test_elections_with_different_names_are_independent(client: MemberClient) -> None:
    await campaign(client, 1, b"a", name=b"e")
    await campaign(client, 2, b"b", name=b"e0")
    await campaign(client, 3, b"c", name=b"d")
    assert (await client.call("Leader", name=b"e")).kv.value == b"a"


async def test_observers_receive_each_leader_update(client: MemberClient) -> None:
    """`received(n)` waits for n Observe responses and returns all as (key, value, header revision).

    `campaign` takes a lease ID and a value. The key "ea" is outside the election "e".
    """
    stream: Any = FakeStream(pb.LeaderRequest(name=b"e").SerializeToString())

    async def received(count: int) -> list[tuple[bytes, bytes, int]]:
        with trio.fail_after(5):
            while len(stream.sent) < count:
                await trio.testing.wait_all_tasks_blocked()
        await trio.testing.wait_all_tasks_blocked()
        responses = [pb.LeaderResponse.FromString(message) for message in stream.sent]
        return [(response.kv.key, response.kv.value, response.header.revision) for response in responses]

    observe: Any = client.method("Observe").handler
    client.nursery.start_soon(observe, stream)
    await trio.testing.wait_all_tasks_blocked()
    await client.call("Put", key=b"ea")
    first = await campaign(client, 1, b"a")
    expected = [(b"e/1", b"a", 3)]
    assert await received(1) == expected
    waiting = client.start_call("Campaign", name=b"e", lease=await grant(client, 2), value=b"b")
    await client.wait_for_keys(3)
    await client.call("Proclaim", leader=first, value=b"c")
    expected.append((b"e/1", b"c", 5))
    assert await received(2) == expected
    await client.call("Resign", leader=first)
    second = (await client.response("Campaign", waiting)).leader
    expected.append((b"e/2", b"b", 6))
    assert await received(3) == expected
    await client.call("Resign", leader=second)
    await campaign(client, 3, b"d")
    expected.append((b"e/3", b"d", 8))
    assert await received(4) == expected
