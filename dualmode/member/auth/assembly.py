"""Construction of the authentication state that the applier needs, from a member's settings."""

from __future__ import annotations

import time
from collections.abc import Callable

from dualmode.config.settings import AuthSettings
from dualmode.member.auth.passwords import hash_now
from dualmode.member.auth.simple_tokens import SimpleTokens
from dualmode.member.state.auth.accounts import Accounts
from dualmode.member.state.auth.management import Management, Tokens
from dualmode.member.state.buckets import BucketRows

_JWT = "jwt"


def make_management(
    rows: BucketRows,
    settings: AuthSettings,
    now: Callable[[], float],
    has_early_members: Callable[[], bool] = lambda: False,
) -> Management:
    """Create the user and role management, with the configured kind of token.

    `now` is the event loop's clock in seconds. See `SimpleTokens` for `has_early_members`. Raises `StartError` for
    invalid JWT settings or keys.
    """
    tokens = _tokens(settings, now, has_early_members)
    return Management(Accounts(rows), tokens, lambda password: hash_now(password, settings.bcrypt_cost))


def check_token_settings(settings: AuthSettings) -> None:
    """Raise `StartError` for invalid JWT settings or keys."""
    _tokens(settings, time.monotonic, lambda: False)


def _tokens(settings: AuthSettings, now: Callable[[], float], has_early_members: Callable[[], bool]) -> Tokens:
    kind, _, rest = settings.token.partition(",")
    if kind == _JWT:
        from dualmode.member.auth.jwt_tokens import JwtTokens, read_keys  # slow to import

        return JwtTokens(read_keys(rest), time.time)
    return SimpleTokens(settings.token_ttl_seconds, now, has_early_members)
