"""Translation of v2 store entries as etcd 3.5 writes them."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb
from dualmode.member.state import requests
from dualmode.member.state.legacy_requests import is_legacy, translate


def v2_entry(**fields: Any) -> bytes:
    """Encode a v2 request as gogo/protobuf does for proto2, including zero fields."""
    request = etcdserverpb.Request()
    for field in request.DESCRIPTOR.fields:
        if field.name not in ("PrevExist", "Refresh"):
            setattr(request, field.name, fields.get(field.name, field.default_value))
    return bytes(request.SerializeToString())


def test_member_attributes_are_translated() -> None:
    """etcd 3.5 publishes a member's name and URLs as a v2 store PUT. It is decoded as the equivalent v3 request."""
    value = '{"name":"one","clientURLs":["http://127.0.0.1:2379"]}'
    decoded = requests.decode(v2_entry(ID=5, Method="PUT", Path="/0/members/2e1259d415f2a040/attributes", Val=value))
    assert requests.kind_of(decoded.request) == requests.CLUSTER_MEMBER_ATTR_SET
    assert decoded.request.member_ID == 0x2E1259D415F2A040
    assert decoded.request.member_attributes.name == "one"
    assert list(decoded.request.member_attributes.client_urls) == ["http://127.0.0.1:2379"]


def test_the_cluster_version_is_translated() -> None:
    """etcd 3.5 sets the cluster version with a v2 store PUT. It is decoded as the equivalent v3 request."""
    decoded = requests.decode(v2_entry(ID=1 << 63, Method="PUT", Path="/0/version", Val="3.5.0"))
    assert (requests.kind_of(decoded.request), decoded.request.ver) == (requests.CLUSTER_VERSION_SET, "3.5.0")


@pytest.mark.parametrize(
    "fields",
    [
        {"Method": "SYNC", "Time": 12345},
        {"Method": "PUT", "Path": "/1/key", "Val": "v"},
        {"Method": "DELETE", "Path": "/0/version"},
        {"Method": "PUT", "Path": "/0/members/1/raftAttributes", "Val": "{}"},
    ],
)
def test_other_v2_requests_are_no_ops(fields: dict[str, Any]) -> None:
    """Only PUTs of member attributes and of the cluster version are translated. The rest decode to no request."""
    assert requests.decode(v2_entry(ID=7, **fields)).request is None


@pytest.mark.parametrize(
    ("path", "value"),
    [("/0/members/x/attributes", "{}"), ("/0/members/1/attributes", "{"), ("/0/members/1/attributes", "[]")],
)
def test_malformed_attributes_raise_a_decode_error(path: str, value: str) -> None:
    with pytest.raises(DecodeError):
        requests.decode(v2_entry(ID=7, Method="PUT", Path=path, Val=value))


def test_strings_that_are_not_utf8_are_ignored_or_raise_a_decode_error() -> None:
    """A v2 entry with an invalid path translates to no request. An invalid value at a known path is an error."""
    assert translate(v2_entry(Method="PUT", Path="/0/???", Val="3.5.0").replace(b"???", b"\xff" * 3))[0] is None
    for path in ("/0/version", "/0/members/1/attributes"):
        with pytest.raises(DecodeError):
            translate(v2_entry(Method="PUT", Path=path, Val="???").replace(b"???", b"\xff" * 3))


def test_v3_requests_are_not_mistaken_for_v2_requests() -> None:
    """`is_legacy` detects v2 store entries. It must reject v3 entries that contain "PUT", and truncated data."""
    for kind, message in (
        (requests.PUT, etcdserverpb.PutRequest(key=b"PUT", value=b"PUT")),
        (requests.COMPACTION, etcdserverpb.CompactionRequest(revision=1)),
    ):
        data = requests.encode(kind, message.SerializeToString(), 77)
        assert not is_legacy(data)
        assert requests.kind_of(requests.decode(data).request) == kind
    for data in (b"", b"\x08", b"\x08\x01", b"\x08\x01\x12", b"\x08\x01\x12\x09PUT", b"\x08" + b"\xff" * 12):
        assert not is_legacy(data)
