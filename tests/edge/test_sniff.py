"""Protocol detection, for every prefix of each protocol's first bytes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.edge.sniff import PREFACE, WireProtocol, sniff

OPENINGS = [
    (PREFACE + b"\0\0\0\4\0\0\0\0\0", WireProtocol.HTTP2),
    (b"GET / HTTP/1.1\r\nhost: a\r\n\r\n", WireProtocol.HTTP1),
    (b"POST /v3/kv/put HTTP/1.1\r\n", WireProtocol.HTTP1),
    (b"PUT /config/local/log HTTP/1.1\r\n", WireProtocol.HTTP1),
    (b"PRIVATE / HTTP/1.1\r\n", WireProtocol.HTTP1),
    (b"\r\nGET / HTTP/1.1\r\n\r\n", WireProtocol.HTTP1),
    (b"M-SEARCH * HTTP/1.1\r\n", WireProtocol.HTTP1),
    (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", WireProtocol.TLS),
    (b"\x16\x03\x03\x02\x00\x01\x00\x01\xfc\x03\x03", WireProtocol.TLS),
    (b"\x16\x02\x00\x00", WireProtocol.UNKNOWN),
    (b"\x15\x03\x01\x00\x02\x02\x28", WireProtocol.UNKNOWN),
    (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\rX", WireProtocol.UNKNOWN),
    (b"PRI * HTTP/1.1\r\n\r\n", WireProtocol.UNKNOWN),
    (b" GET / HTTP/1.1\r\n", WireProtocol.UNKNOWN),
    (b"\x00\x00\x00\x04", WireProtocol.UNKNOWN),
    (b"\xff\xfe hello", WireProtocol.UNKNOWN),
    (b"GE\x00T / HTTP/1.1\r\n", WireProtocol.UNKNOWN),
    (b"A" * 64, WireProtocol.UNKNOWN),
]


@pytest.mark.parametrize(("opening", "protocol"), OPENINGS)
def test_a_protocol_is_recognised_from_its_complete_first_bytes(opening: bytes, protocol: WireProtocol) -> None:
    assert sniff(opening) is protocol


@pytest.mark.parametrize(("opening", "protocol"), [row for row in OPENINGS if row[1] is not WireProtocol.UNKNOWN])
def test_every_prefix_is_undecided_or_correct(opening: bytes, protocol: WireProtocol) -> None:
    """Given only part of a connection's first bytes, `sniff` may ask for more but never names a wrong protocol."""
    for split in range(len(opening) + 1):
        assert sniff(opening[:split]) in (WireProtocol.UNDECIDED, protocol), opening[:split]


def test_http2_is_detected_only_after_the_complete_preface() -> None:
    assert sniff(PREFACE[:-1]) is WireProtocol.UNDECIDED
    assert sniff(PREFACE) is WireProtocol.HTTP2


@given(st.binary(min_size=len(PREFACE), max_size=40))
def test_input_as_long_as_the_http2_preface_is_never_undecided(data: bytes) -> None:
    assert sniff(data) is not WireProtocol.UNDECIDED


@pytest.mark.slow
@given(st.binary(min_size=len(PREFACE), max_size=40), st.binary(max_size=20))
def test_bytes_beyond_the_length_of_the_http2_preface_do_not_change_the_result(data: bytes, more: bytes) -> None:
    assert sniff(data) is sniff(data + more)


@given(st.binary(max_size=30))
def test_only_a_prefix_of_the_http2_preface_or_the_first_byte_of_tls_is_undecided(data: bytes) -> None:
    if sniff(data) is WireProtocol.UNDECIDED:
        assert PREFACE.startswith(data) or data == b"\x16"
