"""Access checks and calls for tests of services that require a user."""

from __future__ import annotations

from dualmode.http.routing import PeerIdentity
from dualmode.member.auth.call_access import Access
from dualmode.rpc.local_calls import LocalCall
from dualmode.rpc.metadata import CallMetadata
from tests.member.auth.harness import AuthHarness


def make_access(auth: AuthHarness, *, trusts_certificates: bool = True) -> Access:
    """Return access checks for the harness's users and tokens."""
    tokens = auth.harness.state.management.tokens
    return Access(auth.accounts, tokens, auth.harness.store.leases, trusts_certificates=trusts_certificates)


def make_call(name: str | None = None, **fields: str) -> LocalCall:
    """Return a call with this metadata, from a peer whose certificate has the common name `name`."""
    pairs = tuple((key.replace("_", "-").encode(), value.encode()) for key, value in fields.items())
    return LocalCall(CallMetadata(pairs), PeerIdentity("peer", is_tls=True, common_name=name))
