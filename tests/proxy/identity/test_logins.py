"""The tokens that the proxy caches for the users of `--user-credentials`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import trio
from trio.testing import MockClock

from dualmode.api import etcdserverpb as pb
from dualmode.proxy.identity.logins import PROXY_CREDENTIALS_CHECK_SECONDS, Logins
from dualmode.proxy.sharing.token_users import TokenUsers
from tests.proxy.fake_upstreams import FakeUpstreams


class AcceptingMember:
    """A member that accepts every token, and issues tokens that show the password and the number of the login."""

    def __init__(self) -> None:
        self._logins = 0

    async def unary(self, path: str, message: bytes, metadata: object = (), timeout: float | None = None) -> bytes:
        if not path.endswith("/Authenticate"):
            return b""
        self._logins += 1
        password = pb.AuthenticateRequest.FromString(message).password
        return pb.AuthenticateResponse(token=f"{password}.{self._logins}").SerializeToString()


async def test_a_changed_password_drops_only_that_users_token(tmp_path: Path, autojump_clock: MockClock) -> None:
    """The fake member issues tokens of the form "password.number of the login", so "same.2" is bob's cached token."""
    file = tmp_path / "users"
    file.write_text("alice:old\nbob:same\n")
    member: Any = AcceptingMember()
    upstreams: Any = FakeUpstreams()
    logins = Logins(member, file, TokenUsers(upstreams))
    async with trio.open_nursery() as nursery:
        await nursery.start(logins.run)
        assert [await logins.valid_token(user) for user in ("alice", "bob")] == ["old.1", "same.2"]
        file.write_text("alice:changed\nbob:same\n")
        await trio.sleep(2 * PROXY_CREDENTIALS_CHECK_SECONDS)
        assert [await logins.valid_token(user) for user in ("alice", "bob")] == ["changed.3", "same.2"]
        nursery.cancel_scope.cancel()
