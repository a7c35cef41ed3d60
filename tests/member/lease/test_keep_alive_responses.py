"""Cached keep-alive responses equal what protobuf would produce."""

from __future__ import annotations

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.lease.keep_alive_responses import KeepAliveResponses
from dualmode.member.state.headers import ResponseHeaders
from dualmode.rpc.grpc.framing import frame


def request(lease_id: int) -> bytes:
    return pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()


@pytest.mark.parametrize("lease_id", [0, 1, 127, 128, 2**62, -1])
def test_a_cached_response_matches_protobuf_after_its_header_or_ttl_changes(lease_id: int) -> None:
    headers, response = ResponseHeaders(7, 8), KeepAliveResponses().get(request(lease_id))
    for revision, ttl in ((5, 0), (5, 60), (6, 60), (6, 300), (6, 0)):
        expected = headers.field(revision) + pb.LeaseKeepAliveResponse(ID=lease_id, TTL=ttl).SerializeToString()
        assert response.frame(headers.field(revision), ttl) == frame(expected)


def test_the_cache_is_bounded_and_skips_requests_padded_with_unknown_fields() -> None:
    responses = KeepAliveResponses(max_entries=2)
    cached = [responses.get(request(number)) for number in (1, 2, 3)]
    assert responses.get(request(3)) is cached[2]
    assert responses.get(request(1)) is not cached[0]
    padded = request(4) + b"\x12\x20" + bytes(32)  # an unknown field of 32 bytes
    assert responses.get(padded) is not responses.get(padded)
