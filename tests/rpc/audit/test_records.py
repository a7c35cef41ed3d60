"""What an audit record takes from a request."""

from __future__ import annotations

import json
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.api import v3electionpb
from dualmode.api.methods import METHODS
from dualmode.rpc.audit.records import MAX_KEY_BYTES, describe_method, describe_request, read_grpc_header
from dualmode.rpc.grpc.framing import frame

SECRET_FIELDS = ("value", "password", "hashedPassword")


@pytest.mark.parametrize("method", METHODS)
def test_no_method_reveals_a_value_or_password(method: str) -> None:
    request = describe_method(method).request()
    for field in request.DESCRIPTOR.fields:
        if field.name in SECRET_FIELDS:
            setattr(request, field.name, b"secret" if field.type == field.TYPE_BYTES else "secret")
    assert "secret" not in json.dumps(describe_request(request))


@pytest.mark.parametrize(
    ("message", "record"),
    [
        (pb.PutRequest(key=b"k", value=b"v", lease=255), {"key": "k", "lease": "ff"}),
        (pb.CompactionRequest(revision=7), {"at_revision": 7}),
        (pb.MemberAddRequest(peerURLs=["http://a:1", "http://b:1"]), {"peer_urls": "http://a:1,http://b:1"}),
        (pb.AlarmRequest(action="DEACTIVATE", memberID=171), {"id": "ab", "action": "DEACTIVATE"}),
        (pb.MemberRemoveRequest(ID=171), {"id": "ab"}),
        (pb.AuthUserGrantRoleRequest(user="u", role="r"), {"name": "u", "role": "r"}),
        (
            pb.AuthRoleGrantPermissionRequest(name="r", perm={"key": b"a", "range_end": b"b"}),
            {"name": "r", "key": "a", "range_end": "b"},
        ),
        (v3electionpb.ProclaimRequest(leader={"name": b"e", "key": b"e/1"}, value=b"v"), {"name": "e", "key": "e/1"}),
        (pb.RangeRequest(key=b"k" * (MAX_KEY_BYTES + 1)), {"key": "k" * MAX_KEY_BYTES, "truncated": True}),
    ],
)
def test_a_request_is_described_by_its_key_name_or_id(message: Any, record: dict[str, object]) -> None:
    assert describe_request(message) == record


@pytest.mark.parametrize("succeeded", [True, False])
def test_the_revision_and_branch_of_a_transaction_are_read_from_its_response(succeeded: bool) -> None:
    header = {"cluster_id": 2**64 - 1, "member_id": 2**64 - 1, "revision": 2**62, "raft_term": 2**64 - 1}
    response = pb.TxnResponse(header=header, succeeded=succeeded, responses=[{"response_put": {}}])
    assert read_grpc_header(frame(response.SerializeToString())) == (2**62, succeeded)
