"""The Lock service: one holder at a time, in arrival order, skipping departed callers and expired leases."""

import pytest

from dualmode import errors
from dualmode.errors import Code, RpcError
from tests.member.concurrency.conftest import Caller


async def test_a_free_lock_is_acquired_immediately(caller: Caller) -> None:
    await caller.call("LeaseGrant", ID=0xAB, TTL=60)
    answer = await caller.call("Lock", name=b"m", lease=0xAB)
    assert answer.key == b"m/ab"
    assert answer.header.revision == 2
    assert answer.header.member_id == caller.member.opened.member_id
    kv = (await caller.call("Range", key=b"m/ab")).kvs[0]
    assert (kv.lease, kv.value) == (0xAB, b"")


async def test_a_lease_is_granted_if_the_request_has_none(caller: Caller) -> None:
    answer = await caller.call("Lock", name=b"m")
    (lease,) = (await caller.call("LeaseLeases")).leases
    assert answer.key == b"m/%x" % lease.ID
    life = await caller.call("LeaseTimeToLive", ID=lease.ID, keys=True)
    assert (life.grantedTTL, list(life.keys)) == (60, [answer.key])


async def test_the_holder_may_lock_again(caller: Caller) -> None:
    await caller.call("LeaseGrant", ID=1, TTL=60)
    first = await caller.call("Lock", name=b"m", lease=1)
    assert await caller.call("Lock", name=b"m", lease=1) == first


async def test_waiters_acquire_the_lock_in_arrival_order(caller: Caller) -> None:
    for lease in (3, 2, 1):
        await caller.call("LeaseGrant", ID=lease, TTL=60)
    assert (await caller.call("Lock", name=b"m", lease=3)).key == b"m/3"
    second = caller.begin("Lock", name=b"m", lease=2)
    await caller.until_keys(2)
    third = caller.begin("Lock", name=b"m", lease=1)
    await caller.until_keys(3)
    await caller.call("Unlock", key=b"m/3")
    assert (await caller.answer("Lock", second)).key == b"m/2"
    assert not third.is_over
    await caller.call("LeaseRevoke", ID=2)
    answer = await caller.answer("Lock", third)
    assert answer.key == b"m/1"
    assert answer.header.revision == caller.member.opened.store.revision


async def test_a_canceled_waiter_does_not_unblock_later_waiters(caller: Caller) -> None:
    await caller.call("Lock", name=b"m")
    second = caller.begin("Lock", name=b"m")
    await caller.until_keys(2)
    third = caller.begin("Lock", name=b"m")
    keys = await caller.until_keys(3)
    second.go()
    left = await caller.until_keys(2)
    assert not third.is_over
    await caller.call("Unlock", key=left[0])
    assert (await caller.answer("Lock", third)).key == keys[2]


@pytest.mark.parametrize(("method", "leave"), [("Lock", "Unlock"), ("Campaign", "DeleteRange")])
async def test_the_lock_is_not_granted_to_a_departed_caller(caller: Caller, method: str, leave: str) -> None:
    """An HTTP/1.1 connection may still be half open after the client has left, so the call keeps running."""
    await caller.call(method, name=b"m")
    (first,) = await caller.keys()
    second = caller.begin(method, name=b"m")
    await caller.until_keys(2)
    third = caller.begin(method, name=b"m")
    *_, last = await caller.until_keys(3)
    second.is_awaited = False
    await caller.call(leave, key=first)
    await caller.answer(method, third)
    assert await caller.keys() == [last]
    with pytest.raises(RpcError) as caught:
        await second.result()
    assert caught.value == errors.REQUEST_CANCELED


async def test_a_caller_canceled_while_enqueuing_leaves_no_key(caller: Caller) -> None:
    call = caller.begin("Lock", name=b"m")
    call.go()
    await caller.until_keys(0)
    with_lease = caller.begin("Lock", name=b"m")
    while len((await caller.call("LeaseLeases")).leases) < 1:
        pass
    with_lease.go()
    await caller.until_keys(0)


async def test_a_waiter_fails_if_its_lease_expires(caller: Caller) -> None:
    holder = await caller.call("Lock", name=b"m")
    await caller.call("LeaseGrant", ID=7, TTL=60)
    waiting = caller.begin("Lock", name=b"m", lease=7)
    await caller.until_keys(2)
    await caller.call("LeaseRevoke", ID=7)
    await caller.call("Unlock", key=holder.key)
    with pytest.raises(RpcError) as caught:
        await caller.answer("Lock", waiting)
    assert caught.value == RpcError(Code.UNKNOWN, "mutex: session is expired")


async def test_errors_match_etcd(caller: Caller) -> None:
    assert await caller.refused("Lock", name=b"m", lease=9) == RpcError(Code.UNKNOWN, errors.LEASE_NOT_FOUND.message)
    assert await caller.refused("Unlock") == RpcError(Code.UNKNOWN, errors.EMPTY_KEY.message)
    assert (await caller.call("Unlock", key=b"nothing")).header.revision == 1


async def test_a_compaction_does_not_interrupt_a_waiter(caller: Caller) -> None:
    holder = await caller.call("Lock", name=b"m")
    waiting = caller.begin("Lock", name=b"m")
    await caller.until_keys(2)
    for _ in range(3):
        await caller.call("Put", key=b"other")
    await caller.call("Compact", revision=caller.member.opened.store.revision, physical=True)
    assert not waiting.is_over
    await caller.call("Unlock", key=holder.key)
    await caller.answer("Lock", waiting)
