"""A proxy counts a call under a user only if it has verified that user."""

from __future__ import annotations

from typing import Any

import pytest

from dualmode.http.routing import PeerIdentity
from dualmode.proxy.identity.limit_keys import ProxyLimitKeys
from dualmode.rpc.metadata import CallMetadata
from dualmode.throttling.clients import Clients


class Logins:
    """The logins of a credentials file that contains alice."""

    def knows(self, name: str) -> bool:
        return name == "alice"


@pytest.mark.parametrize(
    ("token", "common_name", "name"),
    [
        (None, None, "address 10.0.0.1"),
        ("of-bob", None, "user bob"),
        ("of-root", None, None),
        ("made up", None, "address 10.0.0.1"),
        (None, "alice", "user alice"),
        (None, "stranger", "address 10.0.0.1"),
        ("made up", "alice", "address 10.0.0.1"),
    ],
)
def test_a_call_is_rate_limited_by_verified_user_or_else_by_address_and_root_is_exempt(
    token: str | None, common_name: str | None, name: str | None
) -> None:
    """`name` is the key that the call counts against, or None if it is exempt.

    The credentials file has only alice. A token takes precedence over the certificate's common name, even if it is
    unknown.
    """
    users = {"of-bob": "bob", "of-root": "root"}
    logins: Any = Logins()
    names = ProxyLimitKeys(Clients(), lambda metadata: users.get(metadata.token or ""), logins)
    metadata = CallMetadata(() if token is None else ((b"token", token.encode()),))
    assert names(metadata, PeerIdentity("10.0.0.1:5", is_tls=False, common_name=common_name)) == name
