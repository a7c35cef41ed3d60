"""Lists of leases and of their keys, with a real store and real permissions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.lease.listing import STEP_ITEMS
from dualmode.member.state import requests
from dualmode.storage import view
from dualmode.storage.backend import Backend
from tests.member.auth.calls import make_access, make_call
from tests.member.auth.harness import READ, AuthHarness, permission
from tests.member.lease.fakes import FakeCall, LeaseHarness
from tests.member.state.harness import ApplierHarness

MANY = 1500
#: The rows that one event-loop iteration may read.
MAX_ROWS = 1100
#: Rows are counted by replacing methods of the store, which compiled code does not allow.
counts_rows = pytest.mark.plain


class Member:
    """A lease service with authentication. alice may read the keys that begin with "a", "c" and from "x" on."""

    def __init__(self, harness: ApplierHarness, monkeypatch: pytest.MonkeyPatch) -> None:
        self.auth = AuthHarness(harness)
        self.auth.add_user(permission(READ, b"a", b"b"), permission(READ, b"c", b"d"), permission(READ, b"x", b"\0"))
        self.auth.enable()
        self.leases = LeaseHarness(attached=harness.store.leases, guard=make_access(self.auth))
        self.rows_by_iteration = Counter[int]()
        self._iteration = 0
        self._patch = monkeypatch.setattr

    def grant(self, lease_id: int, *keys: bytes, ttl: int = 60) -> None:
        self.auth.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease_id, TTL=ttl), "root")
        self.leases.lessor.grant(lease_id, ttl, trio.current_time())
        for key in keys:
            self.put(key, lease_id)

    def put(self, key: bytes, lease_id: int) -> None:
        self.auth.apply(requests.PUT, pb.PutRequest(key=key, lease=lease_id), "root")

    def _count_rows(self) -> None:
        stored, view_rows = Backend.scan, view.View._stored_rows

        def counted_scan(*arguments: Any) -> Iterator[tuple[bytes, bytes]]:
            for row in stored(*arguments):
                self.rows_by_iteration[self._iteration] += 1
                yield row

        def counted_rows(*arguments: Any) -> list[tuple[bytes, bytes]]:
            found = view_rows(*arguments)
            self.rows_by_iteration[self._iteration] += len(found)
            return found

        self._patch(Backend, "scan", counted_scan)
        self._patch(view.View, "_stored_rows", counted_rows)

    async def call(self, user: str, request: Any, after_first_read: Callable[[], None] | None = None) -> Any:
        """Return the response or the error. `after_first_read` runs between two steps."""
        service, call, client = self.leases.service, FakeCall(), make_call(user)
        call.metadata, call.peer = client.metadata, client.peer
        method = service.leases if isinstance(request, pb.LeaseLeasesRequest) else service.time_to_live
        self._count_rows()
        try:
            method(call, request.SerializeToString())
        except RpcError as error:
            return error
        async with trio.open_nursery() as nursery:
            if call.spawned:
                nursery.start_soon(call.run_spawned)
            while call.message is None and call.error is None:
                self._iteration += 1
                await trio.lowlevel.checkpoint()
                if after_first_read is not None and len(self.rows_by_iteration) > 1:
                    after_first_read()
                    after_first_read = None
        assert after_first_read is None
        return self.leases.outcome(call, request)

    async def listed(self, user: str, after_first_read: Callable[[], None] | None = None) -> list[int]:
        return [lease.ID for lease in (await self.call(user, pb.LeaseLeasesRequest(), after_first_read)).leases]


@pytest.fixture
async def member(harness: ApplierHarness, monkeypatch: pytest.MonkeyPatch) -> Member:
    return Member(harness, monkeypatch)


def many_keys(prefix: bytes) -> list[bytes]:
    return [b"%b%04d" % (prefix, number) for number in range(MANY)]


async def test_a_lease_with_an_unreadable_key_is_hidden(member: Member) -> None:
    """Negative IDs are stored last, and -1 has the highest prefix."""
    keys = {1: [b"a1"], 2: [b"a2", b"b"], 3: [], 255: [b"a3", b"c", b"y", b"z"], 256: [b"0"], -2: [b"a4", b"c1", b"d"]}
    for position, (lease_id, attached) in enumerate({**keys, -1: [b"x"]}.items()):
        member.grant(lease_id, *attached, ttl=1000 - 100 * position)
    assert await member.listed("alice") == [-1, 255, 3, 1]
    assert await member.listed("root") == [-1, -2, 256, 255, 3, 2, 1]
    assert list((await member.call("alice", pb.LeaseTimeToLiveRequest(ID=1, keys=True))).keys) == [b"a1"]
    assert await member.call("alice", pb.LeaseTimeToLiveRequest(ID=2, keys=True)) == errors.PERMISSION_DENIED
    assert (await member.call("alice", pb.LeaseTimeToLiveRequest(ID=2))).grantedTTL == 900


@counts_rows
async def test_listing_leases_skips_the_keys_that_one_permission_covers(member: Member) -> None:
    member.grant(1, *many_keys(b"a"))
    assert await member.listed("alice") == [1]
    assert member.rows_by_iteration.total() <= 2


@pytest.mark.slow
@counts_rows
async def test_many_leases_are_listed_in_steps_as_of_one_moment(member: Member) -> None:
    for lease_id in range(1, MANY + 1):
        member.grant(lease_id, b"%b%d" % (b"a" if lease_id % 2 else b"b", lease_id))

    def move_the_last_key() -> None:
        member.put(b"b%d" % MANY, MANY - 1)

    assert await member.listed("alice", move_the_last_key) == list(range(1, MANY, 2))
    assert max(member.rows_by_iteration.values()) <= MAX_ROWS


@counts_rows
@pytest.mark.parametrize("user", ["alice", "root"])
async def test_many_keys_are_listed_in_steps_as_of_one_moment(member: Member, user: str) -> None:
    keys = many_keys(b"a")
    member.grant(1, *keys)
    request = pb.LeaseTimeToLiveRequest(ID=1, keys=True)
    response = await member.call(user, request, lambda: member.put(keys[-1], 0))
    assert (list(response.keys), response.grantedTTL) == (keys, 60)
    assert max(member.rows_by_iteration.values()) <= MAX_ROWS


async def test_the_last_of_many_keys_requires_permission_too(member: Member) -> None:
    member.grant(1, *many_keys(b"a"), b"b")
    assert await member.call("alice", pb.LeaseTimeToLiveRequest(ID=1, keys=True)) == errors.PERMISSION_DENIED


@pytest.mark.parametrize("position", [0, 1, STEP_ITEMS - 1, STEP_ITEMS, 2 * STEP_ITEMS])
async def test_a_follower_checks_every_key_that_the_leader_lists(member: Member, position: int) -> None:
    keys = [b"a%05d" % number for number in range(position)]
    keys += [b"b", *(b"c%05d" % number for number in range(position, 2 * STEP_ITEMS))]
    member.leases.lessor.demote()
    member.leases.leader.time_to_live_result = pb.LeaseTimeToLiveResponse(ID=1, keys=keys)
    assert await member.call("alice", pb.LeaseTimeToLiveRequest(ID=1, keys=True)) == errors.PERMISSION_DENIED


async def test_the_lowest_key_is_listed_and_checked(member: Member) -> None:
    member.grant(1, b"\0", b"a")
    request = pb.LeaseTimeToLiveRequest(ID=1, keys=True)
    assert (await member.call("root", request)).keys == [b"\0", b"a"]
    assert await member.call("alice", request) == errors.PERMISSION_DENIED


async def test_root_gets_all_of_many_leases(member: Member) -> None:
    for lease_id in range(1, MANY):
        member.leases.lessor.grant(lease_id, 60 + lease_id, 0.0)
    response = await member.call("root", pb.LeaseLeasesRequest())
    assert response == pb.LeaseLeasesResponse(header=response.header, leases=[{"ID": one} for one in range(1, MANY)])


@pytest.mark.parametrize("name", ["Grant", "Revoke"])
async def test_a_grant_or_revocation_is_proposed_only_for_a_user(member: Member, name: str) -> None:
    member.leases.applies_immediately = False
    method = getattr(member.leases.service, name.lower())
    message = getattr(pb, f"Lease{name}Request")(ID=1).SerializeToString()
    with pytest.raises(errors.USER_EMPTY):
        method(make_call(), message)
    method(make_call("alice"), message)
    assert len(member.leases.proposed) == 1
