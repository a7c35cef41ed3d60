"""The load generator's connection to the JSON gateway."""

from __future__ import annotations

import pytest

from benchmarks.load.json_gateway import JsonConnection
from benchmarks.load.result import LoadFailedError
from dualmode.api import etcdserverpb as pb

RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\nDate: today\r\n\r\n{}"


def test_a_call_becomes_a_post_request() -> None:
    connection = JsonConnection("127.0.0.1:1")
    connection.call("KV/Range", pb.RangeRequest(key=b"a"))
    assert connection.output.startswith(b"POST /v3/kv/range HTTP/1.1\r\nHost: 127.0.0.1:1\r\n")
    assert connection.output.endswith(b'\r\nContent-Length: 14\r\n\r\n{"key":"YQ=="}')


def test_a_response_completes_with_its_last_byte() -> None:
    connection = JsonConnection("127.0.0.1:1")
    for split in range(len(RESPONSE)):
        assert connection.messages(RESPONSE[:split]) == []
        assert connection.messages(RESPONSE[split:]) == [(1, b"{}"), (1, None)]  # the body, then the end of stream 1


@pytest.mark.parametrize(
    "response",
    [
        RESPONSE.replace(b"200", b"400"),
        RESPONSE.replace(b"Content-Length: 2", b"Transfer-Encoding: chunked"),
        RESPONSE + RESPONSE,
    ],
    ids=["an error", "without a length", "two responses"],
)
def test_an_unexpected_response_fails_the_run(response: bytes) -> None:
    with pytest.raises(LoadFailedError):
        JsonConnection("127.0.0.1:1").messages(response)
