"""The metadata and the connection with which a client of the fast mode identifies itself."""

from __future__ import annotations

from typing import Final

from dualmode.http.routing import PeerIdentity
from dualmode.rpc.metadata import CallMetadata
from tests.sim.reference.accounts import ROOT, Identity

#: root with a certificate, which is valid on every member whether or not authentication is enabled.
AS_ROOT: Final = Identity(ROOT)


def credentials_of(identity: Identity) -> tuple[CallMetadata, PeerIdentity]:
    """Return a call's metadata and peer. A user without a token has a certificate."""
    if identity.token is not None:
        return CallMetadata(((b"token", identity.token.encode()),)), PeerIdentity("client:1", is_tls=True)
    return CallMetadata(()), PeerIdentity("client:2", is_tls=True, common_name=identity.user or None)
