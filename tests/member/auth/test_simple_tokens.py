"""Simple tokens, on a simulated clock."""

from __future__ import annotations

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from dualmode.member.auth.simple_tokens import SimpleTokens
from dualmode.member.state.auth.caller import Caller

TTL_SECONDS = 300


class FakeClock:
    seconds = 0.0

    def __call__(self) -> float:
        return self.seconds


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def tokens(clock: FakeClock) -> SimpleTokens:
    return SimpleTokens(TTL_SECONDS, clock)


def test_a_token_identifies_its_user_at_the_current_auth_revision(tokens: SimpleTokens) -> None:
    """`assign` takes the user, the auth revision, a random prefix and the index of the login's log entry.

    `caller_of` takes a token and the current auth revision.
    """
    token = tokens.assign("alice", 4, "WdvSZveONXJmxpnI", 30)
    assert token == "WdvSZveONXJmxpnI.29"
    assert tokens.caller_of(token, 4) == Caller("alice", 4)
    assert tokens.caller_of(token, 9) == Caller("alice", 9)


def test_a_token_uses_the_cluster_format_and_is_accepted_in_both_formats() -> None:
    """A token ends with its entry's index if a member is older than etcd 3.5.3, and otherwise with the previous one."""
    tokens = SimpleTokens(TTL_SECONDS, FakeClock(), has_early_members=lambda: True)
    assert tokens.assign("alice", 4, "WdvSZveONXJmxpnI", 30) == "WdvSZveONXJmxpnI.30"
    for index in (29, 30):
        assert tokens.caller_of(f"WdvSZveONXJmxpnI.{index}", 4) == Caller("alice", 4)


@pytest.mark.parametrize(
    "token", ["", ".", "WdvSZveONXJmxpnI", "WdvSZveONXJmxpnI.31", "WdvSZveONXJmxpnI.30 ", "\udcff.1"]
)
def test_unknown_tokens_are_rejected(tokens: SimpleTokens, token: str) -> None:
    """Only "WdvSZveONXJmxpnI.29" and "WdvSZveONXJmxpnI.30" are valid after a login at log index 30."""
    tokens.assign("alice", 4, "WdvSZveONXJmxpnI", 30)
    assert tokens.caller_of(token, 4) is None


def test_using_a_token_extends_its_ttl(tokens: SimpleTokens, clock: FakeClock) -> None:
    token = tokens.assign("alice", 4, "a", 1)
    for _ in range(3):
        clock.seconds += TTL_SECONDS - 1
        assert tokens.caller_of(token, 4) is not None
    clock.seconds += TTL_SECONDS
    assert tokens.caller_of(token, 4) is None
    assert len(tokens) == 0


def test_expired_tokens_are_evicted(tokens: SimpleTokens, clock: FakeClock) -> None:
    """Issuing a token evicts expired ones: here the second, because using the first extended its TTL."""
    first = tokens.assign("alice", 4, "a", 1)  # user, auth revision, token prefix, log index
    tokens.assign("alice", 4, "b", 2)
    clock.seconds += TTL_SECONDS - 1
    tokens.caller_of(first, 4)
    clock.seconds += 1
    tokens.assign("alice", 4, "c", 3)
    assert len(tokens) == 2
    assert tokens.caller_of(first, 4) is not None


def test_reapplying_a_login_entry_returns_the_same_token(tokens: SimpleTokens) -> None:
    """`assign` applies a login entry, given its user, auth revision, token prefix and log index."""
    assert tokens.assign("alice", 4, "a", 1) == tokens.assign("alice", 4, "a", 1)
    assert len(tokens) == 1


def test_tokens_are_invalidated_for_one_user_or_for_all(tokens: SimpleTokens) -> None:
    alice, bob = tokens.assign("alice", 4, "a", 1), tokens.assign("bob", 4, "b", 2)
    tokens.forget_user("alice")
    assert tokens.caller_of(alice, 4) is None
    assert tokens.caller_of(bob, 4) is not None
    tokens.clear()
    assert tokens.caller_of(bob, 4) is None


def test_the_least_recently_used_token_is_evicted_at_the_limit() -> None:
    tokens = SimpleTokens(TTL_SECONDS, FakeClock(), most=2)
    issued = [tokens.assign("alice", 4, f"a{index}", index) for index in range(2)]
    tokens.caller_of(issued[0], 4)  # use the first token, at auth revision 4
    tokens.assign("alice", 4, "b", 2)  # a third token exceeds the limit
    assert tokens.caller_of(issued[1], 4) is None
    assert tokens.caller_of(issued[0], 4) is not None


class SimpleTokensMachine(RuleBasedStateMachine):
    """A comparison with a model that never evicts tokens and only checks their expiry time."""

    def __init__(self) -> None:
        super().__init__()
        self.clock = FakeClock()
        self.tokens = SimpleTokens(TTL_SECONDS, self.clock)
        self.deadlines: dict[str, tuple[str, float]] = {}
        self.index = 0

    @rule(user=st.sampled_from("ab"))
    def assign(self, user: str) -> None:
        self.index += 1
        token = self.tokens.assign(user, 1, f"p{self.index}", self.index)
        self.deadlines[token] = (user, self.clock.seconds + TTL_SECONDS)

    @rule(seconds=st.sampled_from([0, 1, TTL_SECONDS - 1, TTL_SECONDS, TTL_SECONDS + 1]))
    def wait(self, seconds: int) -> None:
        self.clock.seconds += seconds

    @rule(index=st.integers(0, 20))
    def use(self, index: int) -> None:
        token = f"p{index}.{index - 1}"
        user, deadline = self.deadlines.get(token, ("", 0.0))
        caller = self.tokens.caller_of(token, 1)
        if user and deadline > self.clock.seconds:
            assert caller == Caller(user, 1)
            self.deadlines[token] = (user, self.clock.seconds + TTL_SECONDS)
        else:
            assert caller is None

    @rule(user=st.sampled_from("ab"))
    def forget(self, user: str) -> None:
        self.tokens.forget_user(user)
        self.deadlines = {token: entry for token, entry in self.deadlines.items() if entry[0] != user}

    @invariant()
    def no_valid_token_is_evicted(self) -> None:
        alive = [token for token, (_, deadline) in self.deadlines.items() if deadline > self.clock.seconds]
        assert len(self.tokens) >= len(alive)


TestSimpleTokens = pytest.mark.slow(SimpleTokensMachine.TestCase)
TestSimpleTokens.settings = settings(max_examples=30, stateful_step_count=30)
