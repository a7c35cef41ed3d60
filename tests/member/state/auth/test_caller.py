"""The encoding of a caller in a log entry."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.member.state import requests
from dualmode.member.state.auth.caller import ANONYMOUS, Caller

names = st.text(st.characters(exclude_categories=["Cs"]), max_size=300)


@pytest.mark.slow
@given(names, st.integers(1, 2**64 - 1), st.integers(1 << 14, 2**64 - 1), st.sampled_from([requests.PUT, 1100]))
def test_a_caller_is_encoded_as_by_protobuf_and_round_trips(
    name: str, revision: int, request_id: int, kind: int
) -> None:
    """The caller is the user and the auth revision in a log entry's header. Kind 1100 is AuthUserAdd."""
    message = pb.PutRequest(key=b"k") if kind == requests.PUT else pb.AuthUserAddRequest(name="k")
    field = "put" if kind == requests.PUT else "auth_user_add"
    caller = Caller(name, revision)
    data = requests.encode(kind, message.SerializeToString(), request_id, caller)
    header = pb.RequestHeader(ID=request_id, username=name, auth_revision=revision)
    decoded = pb.InternalRaftRequest.FromString(data)
    assert decoded == pb.InternalRaftRequest(header=header, **{field: message})
    if name:
        assert data == decoded.SerializeToString(deterministic=True)
    assert requests.decode(data) == requests.Decoded(message, request_id, caller)


@pytest.mark.parametrize("kind", [requests.PUT, requests.AUTH_ENABLE])
def test_an_anonymous_caller_is_omitted_from_the_entry_header(kind: int) -> None:
    data = requests.encode(kind, b"", 1 << 20)
    assert pb.InternalRaftRequest.FromString(data).header == pb.RequestHeader(ID=1 << 20)
    assert requests.decode(data).caller is ANONYMOUS
