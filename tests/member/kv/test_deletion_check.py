"""The exact limits of the check of deletions, with pages of a few keys and without a cluster."""

import re
from contextlib import asynccontextmanager
from random import Random

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.edge.flusher import Flusher
from dualmode.errors import RpcError
from dualmode.http.routing import PeerIdentity
from dualmode.member.kv import deletion_check
from dualmode.member.kv.deletion_check import DeletionCheck
from dualmode.member.replica import quorum_space
from dualmode.member.replica.quorum_space import QuorumSpace
from dualmode.member.state import requests
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.rpc.local_calls import LOCAL, LocalCall
from dualmode.rpc.step_scheduler import StepScheduler
from dualmode.runtime.fair_queue import Party
from tests.member.cluster.group import outcome

#: Compiled code inlines the constants, and rejects `Member` as its collaborators.
pytestmark = pytest.mark.plain

#: Some are a prefix of the next, so that a page must resume exactly after its last key.
KEYS = sorted(b"k%02d" % number + end for number in range(12) for end in (b"", b"-", b"-long-name")[: number % 3 + 1])
ALL = pb.DeleteRangeRequest(key=b"k", range_end=b"l")
ONE = pb.DeleteRangeRequest(key=b"k00")
PUT = pb.PutRequest(key=b"other")


def size_of(keys):
    return sum(2 * len(key) + 64 for key in keys)


def keys_in(key, range_end):
    return {one for one in KEYS if key <= one and (one < range_end or range_end == b"\0")}


class Member:
    """What the check needs from a member. It records the proposals, and the test decides their outcome."""

    def __init__(self, harness):
        self.harness = harness
        self.space = QuorumSpace()
        self.set_space(0)
        #: The request and the reply of each proposal.
        self.proposed = []
        #: The error of each of these steps, if it fails.
        self.read_error = self.write_error = self.proposal_error = None
        self.readable = set(KEYS)
        self.check = DeletionCheck(harness.store, self.space, self, self, StepScheduler(), Flusher())

    def set_space(self, margin_bytes, share_bytes=0):
        self.space.deletion_margin_bytes, self.space.deletion_reserve_bytes = margin_bytes, share_bytes

    def when_readable(self, respond, reply):
        if self.read_error:
            raise self.read_error
        respond()

    def check_write(self, call, request):
        if self.write_error:
            raise self.write_error

    def party_of(self, call):
        return Party("", call.peer.address)

    def name_of(self, call):
        return "user"

    def may_read(self, user, key, range_end):
        return keys_in(key, range_end) <= self.readable

    def start(self, request, peer=LOCAL):
        def propose(reply):
            if self.proposal_error:
                raise self.proposal_error
            self.proposed.append((request, reply))

        call, parsed = LocalCall(peer=peer), parse_transaction(request) if type(request) is pb.TxnRequest else request
        try:
            self.check.check(call, parsed, call, propose)
        except RpcError as error:
            call.fail(error)
        return call

    async def refusal(self, request):
        """Return the error of a request, or None if it has been proposed."""
        count, call = len(self.proposed), self.start(request)
        await wait_all_tasks_blocked()
        assert call.is_over + len(self.proposed) - count == 1
        return await outcome(call) if call.is_over else None

    async def accepts(self, request):
        """Return whether a request is proposed. If so, it ends without having deleted anything."""
        if (error := await self.refusal(request)) is None:
            self.proposed.pop()[1].reply(b"")
        return error is None

    def write(self):
        self.harness.apply(requests.PUT, PUT, pb.PutResponse)


@pytest.fixture
def member(harness, monkeypatch):
    monkeypatch.setattr(deletion_check, "_PAGE_KEYS", 3)
    monkeypatch.setattr(quorum_space, "_LEAST_DELETION_BYTES", 0)
    harness.apply(requests.TXN, pb.TxnRequest(success=[{"request_put": {"key": key}} for key in KEYS]), pb.TxnResponse)
    return Member(harness)


@asynccontextmanager
async def running(member):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(member.check.run)
        yield
        nursery.cancel_scope.cancel()


def random_deletions(rng):
    """Return a transaction that deletes in both branches and in a nested one, with its ranges and its single keys."""
    ranges = [sorted(rng.sample(KEYS, 2)) for _ in range(rng.randint(1, 3))]
    ranges = [(key, rng.choice((end, end, end, b"\0"))) for key, end in ranges]
    singles = rng.choices((b"absent", b"missing"), k=rng.randrange(3))
    branches = [[], [], []]
    for key, range_end in [*ranges, *[(key, b"") for key in singles]]:
        rng.choice(branches).append({"request_delete_range": {"key": key, "range_end": range_end}})
    failure = [*branches[1], {"request_txn": {rng.choice(("success", "failure")): branches[2]}}]
    return pb.TxnRequest(success=branches[0], failure=failure), ranges, set(singles)


def suggested_range(error):
    found = re.search(r"`dualmode ctl del (\S+) (\S+)`", error.message)
    return found and (found[1].encode(), found[2].encode())


async def test_deletions_are_accepted_exactly_if_the_tombstones_of_all_branches_fit(member):
    rng = Random(1)
    async with running(member):
        for _ in range(60):
            request, ranges, singles = random_deletions(rng)
            size_bytes = size_of(singles.union(*[keys_in(*one) for one in ranges]))
            for margin_bytes in (size_bytes - 1, size_bytes):
                member.set_space(margin_bytes)
                assert await member.accepts(request) == (margin_bytes == size_bytes), request


async def test_a_suggested_deletion_removes_only_requested_keys_and_leaves_a_quarter_of_the_space(member):
    rng, suggestions = Random(2), 0
    async with running(member):
        for _ in range(150):
            request, ranges, _ = random_deletions(rng)
            requested = set().union(*[keys_in(*one) for one in ranges])
            member.set_space(margin_bytes := rng.randrange(size_of(requested)))
            if part := suggested_range(await member.refusal(request)):
                suggestions += 1
                assert set() < keys_in(*part) <= requested, request
                assert size_of(keys_in(*part)) <= 0.75 * margin_bytes, request
    assert suggestions > 75


@pytest.mark.parametrize("count", [1, 2, 4, 10])
async def test_the_suggestion_is_the_longest_start_of_a_range_and_shows_only_readable_keys(member, count):
    request = pb.DeleteRangeRequest(key=KEYS[1], range_end=b"l")
    member.set_space(-(-4 * size_of(KEYS[1 : 1 + count]) // 3))
    async with running(member):
        member.readable = set(KEYS[1 : count + 2])
        error = await member.refusal(request)
        assert keys_in(*suggested_range(error)) == set(KEYS[1 : 1 + count])
        assert "transaction" not in error.message
        for hidden in (KEYS[1], KEYS[count + 1]):
            member.readable = set(KEYS) - {hidden}
            assert await member.refusal(request) == errors.DELETION_TOO_LARGE


@pytest.mark.parametrize("request_", [ONE, ALL], ids=["key", "range"])
@pytest.mark.parametrize("space", ["margin", "reserve"])
@pytest.mark.parametrize("end", ["deleted", "nothing deleted", "timeout", "not proposed"])
async def test_a_deletion_holds_its_space_until_it_ends_and_the_reserve_unless_it_cannot_have_deleted(
    member, request_, space, end
):
    size_bytes = size_of(KEYS if request_ is ALL else KEYS[:1])
    member.set_space(*((size_bytes, 0) if space == "margin" else (0, size_bytes)))
    async with running(member):
        member.proposal_error = errors.TOO_MANY_REQUESTS() if end == "not proposed" else None
        call = member.start(request_)
        await wait_all_tasks_blocked()
        member.proposal_error, expected = None, errors.TOO_MANY_REQUESTS
        if end != "not proposed":
            assert not await member.accepts(ONE)
            _, reply = member.proposed.pop()
            assert (reply.is_awaited, reply.client) == (True, call)
            if end == "deleted":
                member.write()
            expected = errors.TIMEOUT() if end == "timeout" else b"response"
            (reply.fail if end == "timeout" else reply.reply)(expected)
        assert call.is_over
        assert await outcome(call) == expected
        assert await member.accepts(request_) == (space == "margin" or end in ("nothing deleted", "not proposed"))


async def test_a_compaction_renews_the_share_of_the_reserve(member):
    member.set_space(0, size_of(KEYS))
    async with running(member):
        await member.refusal(ALL)
        member.write()
        member.proposed.pop()[1].reply(b"")
        assert not await member.accepts(ONE)
        member.harness.apply(requests.COMPACTION, pb.CompactionRequest(revision=2), pb.CompactionResponse)
        assert await member.accepts(ALL)


async def test_only_the_log_denies_the_deletion_of_a_key(member):
    async with running(member):
        assert not await member.accepts(ONE)
        member.write_error = errors.PERMISSION_DENIED()
        assert (await member.refusal(ONE), await member.refusal(ALL)) == (None, errors.PERMISSION_DENIED)


@pytest.mark.parametrize("end", ["proposed", "too large", "cancelled", "no read", "stopped"])
async def test_a_count_delays_no_later_deletion_and_holds_nothing_once_it_has_ended(member, end):
    member.set_space(size_of(KEYS) + size_of(KEYS[:1]) - (end == "too large"))
    member.read_error = errors.TOO_MANY_REQUESTS() if end == "no read" else None
    async with running(member):
        deletion, _ = member.start(ALL), member.start(ONE)
        assert [request for request, _ in member.proposed] == [ONE]
        deletion.is_awaited = end != "cancelled"
        if end != "stopped":
            await wait_all_tasks_blocked()
    assert [request for request, _ in member.proposed] == ([ONE, ALL] if end == "proposed" else [ONE])
    assert deletion.is_over == (end != "proposed")
    expected = {"cancelled": errors.REQUEST_CANCELED, "no read": member.read_error, "stopped": errors.STOPPED}.get(end)
    if expected:
        assert await outcome(deletion) == expected
    while member.proposed:
        member.proposed.pop()[1].reply(b"")
    assert not member.check._counting
    assert member.check._available_bytes() == member.space.deletion_margin_bytes


@pytest.fixture
def pages(member, monkeypatch):
    """The bounds of the pages that have been read."""
    engine, read = member.harness.store.backend._engine, []
    keys = engine.keys
    monkeypatch.setattr(type(engine), "keys", lambda _, *bounds: read.append(bounds) or keys(*bounds))
    return read


async def test_a_count_ends_with_the_first_page_that_does_not_fit(member, pages):
    member.set_space(size_of(KEYS[:4]))
    async with running(member):
        assert not await member.accepts(ALL)
    assert len(pages) == 2


async def test_a_short_count_waits_for_one_page_of_another_connections_counts(member, pages):
    member.set_space(100 * size_of(KEYS))
    short = pb.DeleteRangeRequest(key=b"k00", range_end=b"k01")
    async with running(member):
        for _ in range(10):
            member.start(ALL)
        member.start(short, PeerIdentity("other:1", is_tls=False))
        await wait_all_tasks_blocked()
    assert [request for request, _ in member.proposed] == [short] + [ALL] * 10
    assert [high[1:] for _, high, *_ in pages].index(b"k01") <= 1
