"""The chunked body decoder, compared with h11, with the data split at every position."""

import h11
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from dualmode.errors import PeerError
from dualmode.peer.chunked_body import ChunkedBody

HEAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def read_by_h11(data: bytes) -> bytes | None:
    """Return the body as h11 decodes it, or None if h11 rejects it."""
    connection = h11.Connection(h11.CLIENT)
    connection.send(h11.Request(method="GET", target="/", headers=[("Host", "a")]))
    connection.send(h11.EndOfMessage())
    connection.receive_data(HEAD + data)
    found = b""
    try:
        while True:
            event = connection.next_event()
            if isinstance(event, h11.Data):
                found += bytes(event.data)
            elif event is h11.NEED_DATA or isinstance(event, h11.EndOfMessage):
                return found
    except h11.RemoteProtocolError:
        return None


def chunked(chunks: list[bytes]) -> bytes:
    return b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)


@pytest.mark.slow
@given(
    st.lists(st.binary(min_size=1, max_size=40), max_size=6),
    st.lists(st.integers(1, 30), min_size=1, max_size=20),
    st.booleans(),
)
def test_a_body_round_trips_however_it_is_split(chunks: list[bytes], sizes: list[int], ends: bool) -> None:
    data = chunked(chunks) + b"0\r\n\r\n" * ends
    body, found = ChunkedBody(), b""
    while data:
        size = sizes[0]
        sizes = [*sizes[1:], size]
        found += body.feed(data[:size])
        data = data[size:]
    assert found == b"".join(chunks)
    assert body.is_over == ends


def test_a_body_decodes_at_every_split_point() -> None:
    data = b"5\r\nhello\r\nB;a=b\r\n, \r\nworld\r\n\r\n1 \r\n!\r\n0\r\nDate: now\r\n\r\n"
    for first in range(len(data) + 1):
        body = ChunkedBody()
        assert body.feed(data[:first]) + body.feed(data[first:]) == b"hello, \r\nworld\r\n!"
        assert body.is_over
    assert read_by_h11(data) == b"hello, \r\nworld\r\n!"


def test_the_data_of_an_incomplete_chunk_is_returned_without_waiting_for_the_rest() -> None:
    body = ChunkedBody()
    assert body.feed(b"ffffffff\r\nab") == b"ab"
    assert body.feed(b"cd") == b"cd"
    assert not body.is_over


def test_whitespace_before_an_extension_is_skipped() -> None:
    assert ChunkedBody().feed(b"5 ;a=b\r\nhello\r\n") == b"hello"


@pytest.mark.parametrize(
    "data",
    [
        b"zz\r\n",
        b"-5\r\nhello\r\n",
        b"0x5\r\nhello\r\n",
        b"1_0\r\nhello\r\n",
        b" 5\r\nhello\r\n",
        b"\r\n",
        b"5\nhello\r\n",
        b"5\r\nhello!\r\n",
        b"5\r\nhello\rx",
        b"fffffffffffffffff\r\n",
        b"5;" + b"x" * 300,
        b"1" * 300,
    ],
)
def test_a_malformed_chunk_is_rejected(data: bytes) -> None:
    with pytest.raises(PeerError, match="invalid chunk boundary"):
        ChunkedBody().feed(data)
    body = ChunkedBody()
    with pytest.raises(PeerError, match="invalid chunk boundary"):
        [body.feed(bytes((byte,))) for byte in data]


@pytest.mark.slow
@given(st.lists(st.sampled_from([b"0", b"5", b"a", b"\r\n", b"\r", b"\n", b";", b"hello", b" ", b"g"]), max_size=12))
def test_input_that_h11_rejects_is_not_accepted(chunks: list[bytes]) -> None:
    data = b"".join(chunks)
    assume(b" ;" not in data)  # RFC 9112 allows whitespace before an extension, but h11 rejects it
    body = ChunkedBody()
    try:
        found = body.feed(data)
    except PeerError:
        return
    if not body.is_over:  # h11 also inspects the data after the end
        assert read_by_h11(data) in (found, None)
        if found:
            assert read_by_h11(data) == found
