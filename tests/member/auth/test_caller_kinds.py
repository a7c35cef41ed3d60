"""What a call's credentials entitle it to apart from keys: the member list, root's exemptions and a fair turn."""

from itertools import product

import pytest

from dualmode.http.routing import PeerIdentity
from dualmode.member.state import requests
from dualmode.rpc.local_calls import LocalCall
from dualmode.rpc.metadata import CallMetadata
from dualmode.runtime.fair_queue import Party
from tests.member.auth.calls import make_access, make_call
from tests.member.auth.harness import AuthHarness


@pytest.fixture
def auth(harness):
    """Authentication is enabled, and alice has no permissions."""
    auth = AuthHarness(harness)
    auth.add_user()
    auth.enable()
    return auth


def test_only_a_direct_json_call_with_a_verified_certificate_needs_no_token(auth):
    admitted = set()
    routes = ("grpc", "json", "json through a proxy", "json through etcd's gateway")
    for route, transport, name in product(routes, ("plain", "unverified", "verified"), (None, "alice", "stranger")):
        metadata = CallMetadata(((b"grpcgateway-accept", b"*/*"),) if "etcd" in route else ())
        metadata.is_gateway, metadata.is_forwarded = "json" in route, "proxy" in route
        call = LocalCall(metadata, PeerIdentity("peer", is_tls=transport != "plain", common_name=name))
        if make_access(auth, trusts_certificates=transport != "unverified").is_certified_json_client(call):
            admitted.add((route, transport, name))
    assert admitted == {("json", "verified", None), ("json", "verified", "alice")}


def test_only_the_root_role_makes_a_caller_root_and_only_with_authentication(auth):
    access = make_access(auth)
    assert [name for name in ("root", "alice", "stranger", None) if access.is_root(make_call(name))] == ["root"]
    auth.must_change(requests.AUTH_DISABLE)
    assert not access.is_root(make_call("root"))


def test_a_user_who_was_identified_earlier_may_read_everything_once_authentication_is_disabled(auth):
    access = make_access(auth)
    assert not access.may_read("alice", b"key", b"")
    auth.must_change(requests.AUTH_DISABLE)
    assert access.may_read("alice", b"key", b"")


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
def test_calls_take_turns_by_user_or_else_by_host(auth, host):
    def party_of(name, *fields):
        peer = PeerIdentity(f"{host}:1234", is_tls=True, common_name=name)
        return make_access(auth).party_of(LocalCall(CallMetadata(fields), peer))

    assert party_of("alice") == Party("alice", f"{host}:1234")
    assert party_of(None) == party_of("alice", (b"token", b"invalid")) == Party(host, f"{host}:1234")
