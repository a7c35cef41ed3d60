"""A proxy asks etcd whether the clients of open streams may still read, whenever that may have changed."""

from __future__ import annotations

import gc
import weakref
from urllib.parse import quote

import pytest
import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.proxy.streams.read_access import ReadAccess, Reader
from dualmode.rpc.grpc.framing import frame
from dualmode.urls import parse_url
from tests.proxy.web_tokens import web_token

SILENCE = RpcError(Code.DEADLINE_EXCEEDED, "no response")


class Member:
    """A connection to a member that fails the requests for the tokens and keys in `refused`.

    Authentication is enabled, unless a test removes b"anonymous" from `refused`.
    """

    target, has_free_stream = parse_url("http://m1:2379"), True

    def __init__(self, own_method=Code.UNIMPLEMENTED):
        self.own_method = RpcError(own_method, "")
        self.refused: dict[bytes, RpcError] = {b"anonymous": errors.USER_EMPTY}
        #: What the member has yet to apply, which a linearizable read waits for.
        self.unapplied: dict[bytes, RpcError] = {}
        self.is_current = True
        self.revision, self.fetches = 7, 0
        self.paths: list[bytes] = []
        self.readers: dict[str, Reader] = {}
        self.ended_at: dict[str, float] = {}

    def open_stream(self, head, call, body, end):
        fields, error = dict(head.pairs), self.own_method
        self.paths.append(fields[b":path"])
        if fields[b":path"].endswith(b"/Txn"):
            request = pb.TxnRequest.FromString(body[5:])
            assert not request.success
            assert len(request.failure) <= 128
            reads = [one.request_range for one in request.failure]
            assert all(one.range_end == (b"\0" if one.key == b"\0" else b"z") for one in reads)
            if not all(one.serializable for one in reads):  # This needs a quorum, so no client's question may be so.
                assert (fields.get(b"token"), fields[b"hasleader"], reads[0].key) == (None, b"true", b"\0")
                self.refused |= self.unapplied
            subjects = (fields.get(b"token", b"anonymous"), *(one.key for one in reads))
            error = next((self.refused[one] for one in subjects if one in self.refused), None)
        if error is None:
            call.on_response(200, (), frame(b""), ((b"grpc-status", b"0"),))
        elif error is not SILENCE:
            trailers = ((b"grpc-status", b"%d" % error.code.value), (b"grpc-message", quote(error.message).encode()))
            call.on_response(200, (), b"", trailers)
        return 1

    def acknowledge(self, *_): ...

    def reset_stream(self, *_): ...

    def add(self, name, token, *keys, renew=None):
        def end(error):
            assert error.code is Code.UNAVAILABLE
            self.ended_at[name] = trio.current_time()
            del self.readers[name]

        self.readers[name] = Reader((token, None, None, None, None), frozenset((key, b"z") for key in keys), end, renew)

    def add_idle_logins(self):
        """Add enough streams with simple tokens that no question is asked for a while, unless something changes."""
        for number in range(150):
            self.add(f"idle {number}", f"idle.{number}", b"other")

    def check_in(self, nursery):
        access = ReadAccess()
        access.sources.add(lambda: [(self, self.readers.copy)])
        nursery.start_soon(access.run, self.auth_revision)
        return self

    async def auth_revision(self, target):
        self.fetches += 1
        return await trio.sleep_forever() if self.revision is SILENCE else (self.revision, self.is_current)


@pytest.mark.parametrize(
    ("token", "subject", "error", "is_ended"),
    [
        ("a.1", b"a.1", errors.INVALID_AUTH_TOKEN, True),
        ("a.1", b"key199", errors.PERMISSION_DENIED, True),
        (web_token(2**40), web_token(2**40).encode(), errors.AUTH_OLD_REVISION, True),
        (web_token(1), web_token(1).encode(), errors.INVALID_AUTH_TOKEN, True),
        ("a.1", b"a.1", errors.NO_LEADER, False),
        ("a.1", b"a.1", SILENCE, False),
    ],
)
@pytest.mark.parametrize("revision", [8, None])
async def test_only_a_refusal_ends_a_stream_and_within_5_seconds(
    nursery, autojump_clock, token, subject, error, is_ended, revision
):
    member = Member().check_in(nursery)
    member.add("affected", token, *(b"key%d" % number for number in range(200)))
    member.add_idle_logins()
    if subject.startswith(b"key"):
        member.add("of the same login", token, b"other")
    await trio.sleep(3.01)  # just after a check
    member.refused[subject], member.revision = error, revision
    await trio.sleep(15)
    assert member.ended_at == ({"affected": 7.5} if is_ended else {})


@pytest.mark.parametrize("token", ["a.1", web_token(2**40)])
@pytest.mark.parametrize(("revision", "is_current"), [(SILENCE, True), (7, False)])
async def test_a_revision_that_may_be_outdated_delays_no_refusal(nursery, autojump_clock, token, revision, is_current):
    member = Member().check_in(nursery)
    member.add("affected", token, b"key")
    member.add_idle_logins()
    await trio.sleep(3.01)
    member.revision, member.is_current = revision, is_current
    member.refused[token.encode()] = errors.INVALID_AUTH_TOKEN if token == "a.1" else errors.AUTH_OLD_REVISION
    await trio.sleep(4.99)
    assert list(member.ended_at) == ["affected"]


@pytest.mark.parametrize("token", [None, "made.up", web_token(1)])
async def test_enabling_authentication_ends_every_earlier_stream(nursery, autojump_clock, token):
    """That raises no revision. Until then, etcd accepts any token, also one that names the right revision."""
    member = Member().check_in(nursery)
    member.refused.clear()
    member.add("affected", token, b"key")
    await trio.sleep(3.01)
    member.refused = {(token or "").encode(): errors.INVALID_AUTH_TOKEN, b"anonymous": errors.USER_EMPTY}
    await trio.sleep(15)
    assert member.ended_at == {"affected": 7.5}


async def test_a_member_that_lags_behind_the_revision_is_asked_once_it_has_caught_up(nursery, autojump_clock):
    member = Member().check_in(nursery)
    member.add("affected", "a.1", b"key")
    member.add_idle_logins()
    await trio.sleep(3.01)
    member.revision, member.unapplied = 8, {b"key": errors.PERMISSION_DENIED}
    await trio.sleep(5)
    assert list(member.ended_at) == ["affected"]


@pytest.mark.parametrize("subject", [b"a.1", b"anonymous"])
async def test_a_revision_counts_as_checked_only_if_every_question_had_a_response(nursery, autojump_clock, subject):
    member = Member().check_in(nursery)
    member.add("affected", "a.1", b"key")
    member.add_idle_logins()
    await trio.sleep(3.01)
    member.revision, member.refused[subject] = 8, errors.NO_LEADER
    await trio.sleep(3)
    member.refused = {b"a.1": errors.INVALID_AUTH_TOKEN, b"anonymous": errors.USER_EMPTY}
    await trio.sleep(5)
    assert list(member.ended_at) == ["affected"]


@pytest.mark.parametrize(
    ("logins", "is_simple", "passes"), [(9, True, 202), (100, True, 19), (2000, True, 2), (100, False, 0)]
)
async def test_while_nothing_changes_only_simple_tokens_are_used_and_at_a_low_rate(
    nursery, autojump_clock, logins, is_simple, passes
):
    """The 303 s are just longer than etcd's default TTL. Two further calls recognise etcd and its authentication."""
    member = Member().check_in(nursery)
    for number in range(logins):
        member.add(str(number), f"a.{number}" if is_simple else web_token(number), b"key")
    await trio.sleep(303.1)
    assert len(member.paths) == 2 + passes * logins


@pytest.mark.parametrize("token", ["a.1", web_token(1), web_token(2**40)])
async def test_a_token_that_expires_while_nothing_changes_ends_nothing(nursery, autojump_clock, token):
    """Only etcd's clock decides when a token expires."""
    member = Member().check_in(nursery)
    member.add("reader", token, b"key")
    await trio.sleep(1.51 if token == "a.1" else 0)
    member.refused[token.encode()] = errors.INVALID_AUTH_TOKEN
    await trio.sleep(60)
    assert not member.ended_at


async def test_an_expired_web_token_outlasts_a_long_time_without_a_leader(nursery, autojump_clock):
    member = Member().check_in(nursery)
    member.add("reader", web_token(1), b"key")
    member.refused[web_token(1).encode()], member.is_current = errors.INVALID_AUTH_TOKEN, False
    await trio.sleep(60)
    assert not member.ended_at


@pytest.mark.parametrize(
    ("revision", "error", "is_ended"),
    [
        (7, errors.INVALID_AUTH_TOKEN, False),
        (8, errors.INVALID_AUTH_TOKEN, True),
        (None, errors.INVALID_AUTH_TOKEN, True),
        (SILENCE, errors.INVALID_AUTH_TOKEN, True),
        pytest.param(SILENCE, SILENCE, False, id="a frozen member"),
        pytest.param(8, None, False, id="authentication was disabled"),
    ],
)
async def test_an_expired_web_token_counts_while_users_and_roles_are_unchanged(
    nursery, autojump_clock, revision, error, is_ended
):
    member = Member().check_in(nursery)
    member.add("of another login", "b.2", b"other")
    await trio.sleep(2)
    for number in (1, 2):
        member.add(str(number), web_token(number), b"key")
        member.refused[web_token(number).encode()] = error
    await trio.sleep(1.01)
    assert member.fetches == 2  # one in each round, for all tokens
    member.revision = revision
    await trio.sleep(60 if revision is SILENCE or not is_ended else 5)
    assert sorted(member.ended_at) == ["1", "2"] * is_ended


async def test_metrics_that_are_slow_for_a_while_end_no_expired_web_token(nursery, autojump_clock):
    member = Member().check_in(nursery)
    member.add("reader", web_token(1), b"key")
    member.refused[web_token(1).encode()] = errors.INVALID_AUTH_TOKEN
    for revision, seconds in ((7, 60), (SILENCE, 25), (7, 5), (SILENCE, 25), (7, 5)):
        member.revision = revision
        await trio.sleep(seconds)
    assert not member.ended_at


@pytest.mark.parametrize("phase_seconds", [0.01, 0.7, 1.49])
async def test_a_permission_that_is_granted_again_within_3_seconds_ends_nothing(nursery, autojump_clock, phase_seconds):
    member = Member().check_in(nursery)
    member.add("reader", "a.1", b"key")
    await trio.sleep(phase_seconds)
    for _ in range(3):
        member.refused[b"key"], member.revision = errors.PERMISSION_DENIED, member.revision + 1
        await trio.sleep(2.99)
        del member.refused[b"key"]
        member.revision += 1
        await trio.sleep(1.51)
    assert not member.ended_at


@pytest.mark.parametrize("can_log_in", [True, False])
async def test_the_proxy_replaces_a_token_of_its_own(nursery, autojump_clock, can_log_in):
    async def renew():
        if not can_log_in:
            raise errors.PERMISSION_DENIED
        member.add("reader", "new.2", b"key", renew=renew)

    member = Member().check_in(nursery)
    member.revision = 8
    member.add("reader", web_token(1), b"key", renew=renew)
    member.refused[web_token(1).encode()] = errors.INVALID_AUTH_TOKEN
    await trio.sleep(60)
    assert bool(member.ended_at) != can_log_in


@pytest.mark.parametrize(
    ("own_method", "calls"), [(Code.INVALID_ARGUMENT, 1), (Code.UNIMPLEMENTED, 12), (Code.UNAVAILABLE, 10)]
)
async def test_etcd_gets_one_question_for_each_login_and_dualmode_none(nursery, autojump_clock, own_method, calls):
    member = Member(own_method).check_in(nursery)
    for number in range(50):
        member.add(str(number), "a.1", b"key%d" % number)
    await trio.sleep(15.1)
    assert len(member.paths) == calls


async def test_without_authentication_one_question_covers_any_number_of_ranges(nursery, autojump_clock):
    member = Member().check_in(nursery)
    member.refused.clear()
    member.add("reader", None, *(b"key%d" % number for number in range(3000)))
    await trio.sleep(15.1)
    assert (len(member.paths), member.fetches) == (11, 1)


async def test_a_caller_without_a_token_may_be_the_limited_user_of_the_proxys_certificate(nursery, autojump_clock):
    member = Member().check_in(nursery)
    member.refused = {b"\0": errors.PERMISSION_DENIED}
    for name in ("kept", "revoked"):
        member.add(name, None, *(b"%s%d" % (name.encode(), number) for number in range(200)))
    await trio.sleep(15.01)
    member.refused[b"revoked199"] = errors.PERMISSION_DENIED
    await trio.sleep(15)
    assert member.ended_at == {"revoked": 19.5}


async def test_an_expired_web_token_does_not_count_if_the_revision_was_never_known(nursery, autojump_clock):
    member = Member().check_in(nursery)
    member.revision = SILENCE
    member.add("reader", web_token(1), b"key")
    member.refused[web_token(1).encode()] = errors.INVALID_AUTH_TOKEN
    await trio.sleep(60)
    assert list(member.ended_at) == ["reader"]


async def test_a_stream_forgets_its_refusals_although_another_of_its_login_is_refused(nursery, autojump_clock):
    """The checks are 1.5 s apart, and only 3 refusals in a row end a stream."""
    member = Member().check_in(nursery)
    for key in (b"a", b"b"):
        member.add(key.decode(), "a.1", key)
    await trio.sleep(0.1)
    for key in (b"a", b"b") * 5:
        member.refused = {key: errors.PERMISSION_DENIED}
        await trio.sleep(1.5)
    assert not member.ended_at


async def test_a_member_without_a_leader_gets_no_question_for_each_stream(nursery, autojump_clock):
    member = Member().check_in(nursery)
    member.refused[b"a.1"] = errors.NO_LEADER
    for number in range(50):
        member.add(str(number), "a.1", b"key%d" % number)
    await trio.sleep(15.1)
    assert len(member.paths) == 21  # Each round also asks whether authentication is enabled.


async def test_a_watch_from_the_empty_key_is_checked_as_one_from_the_lowest_key(nursery, autojump_clock):
    member = Member().check_in(nursery)
    member.add("reader", "a.1")
    member.readers["reader"] = member.readers["reader"]._replace(ranges=frozenset({(b"", b"\0")}))
    member.refused[b"\0"] = errors.PERMISSION_DENIED
    await trio.sleep(5)
    assert list(member.ended_at) == ["reader"]


async def test_a_connection_without_streams_is_forgotten(nursery, autojump_clock):
    access, members = ReadAccess(), [Member()]
    members[0].add("reader", "a.1", b"key")
    access.sources.add(lambda: [(one, one.readers.copy) for one in members])
    nursery.start_soon(access.run, Member().auth_revision)
    await trio.sleep(3.01)
    assert members[0].paths
    members[0], find_closed = Member(), weakref.ref(members[0])
    await trio.sleep(3)
    gc.collect()
    assert find_closed() is None


async def test_a_stream_that_fails_to_end_spares_no_other(nursery, autojump_clock):
    member = Member().check_in(nursery)
    for name in ("faulty", "other"):
        member.add(name, "a.1", b"key")
    member.readers["faulty"] = member.readers["faulty"]._replace(end=lambda error: 1 / 0)
    member.refused[b"key"] = errors.PERMISSION_DENIED
    await trio.sleep(5)
    assert list(member.ended_at) == ["other"]


async def test_a_login_that_hangs_does_not_stop_the_checks(nursery, autojump_clock):
    member = Member().check_in(nursery)
    member.add("reader", "a.1", b"key", renew=trio.sleep_forever)
    member.refused[b"key"] = errors.PERMISSION_DENIED
    await trio.sleep(15)
    assert list(member.ended_at) == ["reader"]


async def test_requests_for_the_revision_that_hang_do_not_pile_up(nursery, autojump_clock):
    async def hang(target):
        waiting.append(target)
        try:
            await trio.sleep_forever()
        finally:
            waiting.pop()

    member, waiting = Member(), []
    member.auth_revision = hang
    member.check_in(nursery).add("reader", "a.1", b"key")
    await trio.sleep(60.1)
    assert len(waiting) == 1
