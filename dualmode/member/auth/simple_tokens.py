"""Simple tokens: random strings that identify a user until they go unused for their TTL.

A token is 16 letters, a dot and a log index. Every member creates it when it applies the login's entry, so it is valid
on all of them. Tokens are not stored, so clients log in again after a restart.

Before 3.5.3, etcd used the index of that entry; since then it uses the previous index. An etcd member accepts only its
own form, so clients get the form that the other members expect. dualmode accepts both.

etcd warns that such a token "is not cryptographically signed". It needs no signature, because its letters are random,
and members accept only the tokens that they have recorded.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.member.state.auth.caller import Caller

#: The maximum number of tokens, at about 250 bytes each. The least recently used is evicted. etcd has no limit.
SIMPLE_TOKENS: Final = 100_000

LETTERS: Final = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
PREFIX_LETTERS: Final = 16


def login_index(token: str) -> int | None:
    """Return the highest log index that the login of a simple token can have, or None for any other token."""
    prefix, _, ending = token.partition(".")
    is_simple = len(prefix) == PREFIX_LETTERS and len(ending) <= 20 and ending.isascii() and ending.isdigit()
    return int(ending) + 1 if is_simple else None


class _Token:
    """The user and the expiry time of a token. It has slots because every authenticated call reads one."""

    __slots__ = ("caller", "deadline", "endings")

    def __init__(self, caller: Caller, index: int, deadline: float) -> None:
        self.caller = caller
        self.endings = (str(index - 1), str(index))
        self.deadline = deadline


class SimpleTokens:
    """The simple tokens of a member, least recently used first. `now` is a monotonic clock in seconds."""

    def __init__(
        self,
        ttl_seconds: float,
        now: Callable[[], float],
        has_early_members: Callable[[], bool] = lambda: False,
        most: int = SIMPLE_TOKENS,
    ) -> None:
        """Create an empty set. `has_early_members` returns whether any member is older than etcd 3.5.3."""
        self._most = most
        self._ttl_seconds = ttl_seconds
        self._now = now
        #: Keyed by the letters of the token.
        self._tokens: dict[str, _Token] = {}
        self._has_early_members = has_early_members

    def __len__(self) -> int:
        return len(self._tokens)

    @property
    def fingerprint(self) -> str:
        """A constant, because every member learns these tokens from the log."""
        return "simple"

    def sign(self, caller: Caller) -> str | None:
        """Return None: a simple token is not signed but created by a log entry (see `assign`)."""
        return None

    def assign(self, username: str, auth_revision: int, prefix: str, index: int) -> str:
        """Create and return the token for a login that is being applied."""
        now = self._now()
        self._drop_expired(now)
        self._tokens.pop(prefix, None)
        while len(self._tokens) >= self._most:
            del self._tokens[next(iter(self._tokens))]
        self._tokens[prefix] = _Token(Caller(username, auth_revision), index, now + self._ttl_seconds)
        return f"{prefix}.{index if self._has_early_members() else index - 1}"

    def caller_of(self, token: str, auth_revision: int) -> Caller | None:
        """Return a token's user at the current auth revision and extend its life, or None if the token is invalid."""
        prefix, _, ending = token.partition(".")
        known = self._tokens.get(prefix)
        if known is None or ending not in known.endings:
            return None
        now = self._now()
        if known.deadline <= now:
            self._drop_expired(now)
            return None
        known.deadline = now + self._ttl_seconds
        # Move it to the most recently used end.
        self._tokens[prefix] = self._tokens.pop(prefix)
        caller = known.caller
        if caller.auth_revision != auth_revision:
            caller = known.caller = Caller(caller.username, auth_revision)
        return caller

    def forget_user(self, username: str) -> None:
        """Invalidate the tokens of a user that was deleted or has a new password."""
        self._tokens = {text: token for text, token in self._tokens.items() if token.caller.username != username}

    def clear(self) -> None:
        """Invalidate all tokens."""
        self._tokens = {}

    def _drop_expired(self, now: float) -> None:
        while self._tokens:
            oldest = next(iter(self._tokens))
            if self._tokens[oldest].deadline > now:
                return
            del self._tokens[oldest]
