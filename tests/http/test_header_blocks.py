"""Encoding and decoding of header blocks, checked against `hpack`."""

from __future__ import annotations

import hpack
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dualmode.http.interface import ErrorCode, Fields
from dualmode.http.native.errors import Http2ConnectionError, Http2StreamError
from dualmode.http.native.header_blocks import (
    HTTP2_REMEMBERED_BLOCK_BYTES,
    HTTP2_REMEMBERED_FIELDS,
    FirstBlocks,
    HeaderDecoder,
    block_of,
)

NAMES = st.sampled_from(
    [b":method", b":path", b"te", b"user-agent", b"grpc-timeout", b"x", b"a" * 130, b"token", b"accept-encoding"]
)
VALUES = st.one_of(st.binary(max_size=8), st.sampled_from([b"GET", b"gzip, deflate", b"v" * 200, b"trailers"]))
LISTS = st.lists(st.tuples(NAMES, VALUES), max_size=8)
STATIC = [b":authority", b":path", b"user-agent", b"via", b"www-authenticate", b"accept"]


def test_an_encoded_block_is_cached_and_decodable_by_hpack() -> None:
    fields = Fields((b":status", b"200"), (b":status", b"299"), (b"content-type", b"application/grpc"), (b"x", b"y"))
    first = block_of(fields)
    assert block_of(fields) is first
    assert first[:1] == b"\x88"  # static table entry 8, ":status: 200"
    decoder = hpack.Decoder()
    for _ in range(2):
        assert tuple(map(tuple, decoder.decode(first, raw=True))) == fields.pairs
    assert not decoder.header_table.dynamic_entries


@pytest.mark.slow
@given(LISTS)
def test_header_lists_round_trip(pairs: list[tuple[bytes, bytes]]) -> None:
    """`block_of` encodes with HPACK. True means that decoding left the dynamic table unchanged."""
    encoded = block_of(Fields(*pairs))
    assert [tuple(pair) for pair in hpack.Decoder().decode(encoded, raw=True)] == pairs
    assert HeaderDecoder(1 << 20).decode(encoded) == (tuple(pairs), True)


@given(st.sampled_from(STATIC), st.integers(0, 20_000))
def test_long_values_round_trip(name: bytes, length: int) -> None:
    pairs = ((name, b"z" * length),)
    assert tuple(map(tuple, hpack.Decoder().decode(block_of(Fields(*pairs)), raw=True))) == pairs


@pytest.mark.slow
@given(st.lists(st.tuples(LISTS, st.booleans()), max_size=6))
def test_blocks_from_an_indexing_encoder_are_decoded(blocks: list[tuple[list[tuple[bytes, bytes]], bool]]) -> None:
    encoder, decoder = hpack.Encoder(), HeaderDecoder(1 << 20)
    for pairs, huffman in blocks:
        decoded, _ = decoder.decode(encoder.encode(pairs, huffman=huffman))
        assert decoded == tuple(pairs)


FRAGMENTS = st.one_of(
    st.binary(min_size=1, max_size=6),
    st.sampled_from(
        [
            *(b"\x82", b"\xbe", b"\xbf", b"\xff\x00", b"\x40\x01x\x01y", b"\x41\x81\x1f", b"\x00\x01x\x01y"),
            *(b"\x20", b"\x3f\x00", b"\x3f\xe1\x1f", b"\x3f\xe2\x1f", b"\x7f\x00\x01v", b"\x0f\x2f\x01v"),
            *(b"\x04\x01/", b"\x80", b"\x1f"),
        ]
    ),
)


def size_updates_at_the_start(block: bytes) -> int:
    """Count the table size updates that start a block. Each is one byte, or 0x3f with continuation bytes."""
    updates = offset = 0
    while offset < len(block) and block[offset] & 0xE0 == 0x20:
        updates += 1
        if block[offset] == 0x3F:
            offset += 1
            while offset < len(block) and block[offset] & 0x80:
                offset += 1
        offset += 1
    return updates


@pytest.mark.slow
@example(blocks=[b"\x20\x3f\x00\x20"])
@settings(max_examples=300)
@given(st.lists(st.lists(FRAGMENTS, max_size=6).map(b"".join), max_size=5))
def test_arbitrary_bytes_decode_as_with_hpack(blocks: list[bytes]) -> None:
    """Both decoders produce the same fields and table, or both reject the block.

    The exception is three consecutive size updates, which only the native decoder rejects.
    """
    reference, native = hpack.Decoder(200), HeaderDecoder(200)
    for encoded in blocks:
        try:
            expected: object = tuple(map(tuple, reference.decode(encoded, raw=True)))
        except hpack.HPACKError:
            expected = None
        try:
            actual: object = native.decode(encoded)[0]
        except (Http2ConnectionError, Http2StreamError):
            actual = None
        if actual is None and expected is not None:
            assert size_updates_at_the_start(encoded) > 2
            return
        assert actual == expected
        if expected is None:
            return
        assert list(native._table.dynamic_entries) == list(reference.header_table.dynamic_entries)


def test_the_decoder_reports_whether_a_block_changes_the_table() -> None:
    """The second item of the result is True if the block left the HPACK dynamic table unchanged."""
    decoder = HeaderDecoder(1000)
    assert decoder.decode(b"\x82")[1]
    assert decoder.decode(b"\x00\x01x\x01y")[1]
    assert not decoder.decode(b"\x40\x01x\x01y")[1]
    assert not decoder.decode(b"\x20")[1]
    assert not decoder.decode(b"\x44\x01/")[1]
    assert decoder.decode(b"\x82\x1f\x00\x01v")[1]


def test_the_first_header_block_of_a_connection_is_cached_across_connections() -> None:
    """Later decoders reuse the first decoder's result, including its dynamic table."""
    encoded = hpack.Encoder().encode([(b":method", b"POST"), (b"first", b"block"), (b"of", b"all")])
    decoders = [HeaderDecoder(1000) for _ in range(3)]
    pairs, cached, cached_again = (decoder.decode(encoded)[0] for decoder in decoders)
    assert cached is cached_again, "the cached result is reused"
    assert pairs == cached == ((b":method", b"POST"), (b"first", b"block"), (b"of", b"all"))
    for decoder in decoders:
        assert decoder.decode(b"\xbe\xbf") == (((b"of", b"all"), (b"first", b"block")), True)
        assert decoder.decode(encoded)[0] == pairs, "the same block also decodes as a later block"
        assert decoder.decode(b"\xc1\xc0") == (((b"first", b"block"), (b"of", b"all")), True)
    with pytest.raises(Http2StreamError, match="too large"):
        HeaderDecoder(100).decode(encoded)


def test_the_cache_of_first_blocks_is_bounded() -> None:
    """The cache of each connection's first block is cleared when full, and skips long blocks and long lists."""
    blocks = FirstBlocks(most=3)
    for name in (b"a", b"b", b"c", b"d", b"v" * HTTP2_REMEMBERED_BLOCK_BYTES):
        HeaderDecoder(1 << 20, first_blocks=blocks).decode(block_of(Fields((name, b""))))
    HeaderDecoder(1 << 20, first_blocks=blocks).decode(b"\x82" * (HTTP2_REMEMBERED_FIELDS + 1))
    assert [known.pairs for known in blocks.known.values()] == [((b"d", b""),)]


@pytest.mark.parametrize(
    ("encoded", "code"),
    [
        (b"\x00\x01x\x7f\x10" + bytes(143), ErrorCode.ENHANCE_YOUR_CALM),
        (b"\x82" * 4, ErrorCode.ENHANCE_YOUR_CALM),
        (b"\x82" * 2 + b"\x00\x02xx\x21" + bytes(33), ErrorCode.ENHANCE_YOUR_CALM),
        (b"\xff", ErrorCode.COMPRESSION_ERROR),
    ],
)
def test_invalid_blocks_raise_the_right_error(encoded: bytes, code: ErrorCode) -> None:
    """`:method GET` counts as 42 bytes.

    The limit of 150 applies to the whole list, whichever code decodes each part.
    """
    with pytest.raises((Http2ConnectionError, Http2StreamError)) as caught:
        HeaderDecoder(150).decode(encoded)
    assert caught.value.code == code
    assert isinstance(caught.value, Http2StreamError) == (code == ErrorCode.ENHANCE_YOUR_CALM)


def test_an_oversized_list_is_decoded_to_its_end() -> None:
    """Later blocks can use the list's table entries, whichever code decodes each part."""
    long = b"\x40\x01a\x7f\x10" + bytes(143)
    for encoded in (b"\x82" * 4 + b"\x40\x01x\x01y", long + b"\x40\x01x\x01y", b"\x82" * 4 + long + b"\x40\x01x\x01y"):
        decoder: HeaderDecoder[int] = HeaderDecoder(150)
        with pytest.raises(Http2StreamError):
            decoder.decode(encoded)
        assert decoder.decode(b"\xbe") == (((b"x", b"y"),), True)


def test_a_grossly_oversized_list_is_a_connection_error() -> None:
    """Each 0x82 (`:method GET`) counts as 42 bytes, so 100 of them are far above the limit of 150."""
    for encoded in (b"\x82" * 100, b"\x20" + b"\x82" * 100):
        with pytest.raises(Http2ConnectionError, match="too large"):
            HeaderDecoder(150).decode(encoded)


def test_the_cache_is_cleared_when_full() -> None:
    """`remember(block, meaning, fields)` caches a decoded header block in `memory`. 7 is an arbitrary meaning."""
    decoder: HeaderDecoder[int] = HeaderDecoder(100, most_remembered=2)
    for encoded in (b"1", b"2", b"3"):
        decoder.remember(encoded, 7, ())
    assert decoder.memory == {b"3": 7}


def test_long_blocks_and_lists_are_not_cached() -> None:
    """`remember(block, meaning, fields)` caches a decoded header block in `memory`. 7 is an arbitrary meaning."""
    decoder: HeaderDecoder[int] = HeaderDecoder(100)
    decoder.remember(bytes(HTTP2_REMEMBERED_BLOCK_BYTES + 1), 7, ())
    decoder.remember(b"1", 7, ((b"a", b"b"),) * (HTTP2_REMEMBERED_FIELDS + 1))
    assert decoder.memory == {}


@pytest.mark.parametrize(
    "encoded",
    [
        b"\x00\x01a\xff\x81\xff\x0f" + bytes(262_143) + b"\x1f",
        b"\x00\xff\x81\xff\x0f" + bytes(262_143) + b"\x1f\x00",
        (b"\x0f\x10\xe4" + bytes(100)) * 2000,
        b"\x20" + b"\x01\x00" * 20_000,
    ],
    ids=["value", "name", "short values", "many fields"],
)
def test_a_block_that_would_take_long_to_decode_is_refused(encoded: bytes) -> None:
    """The blocks hold large amounts of Huffman-coded text, or 20,000 fields, and would stall the event loop."""
    with pytest.raises(Http2ConnectionError, match="too large") as caught:
        HeaderDecoder(65_536).decode(encoded)
    assert caught.value.code == ErrorCode.ENHANCE_YOUR_CALM


@pytest.mark.parametrize(("fields", "value_bytes"), [(1, 8000), (1, 65_000), (1000, 28)])
@pytest.mark.parametrize("huffman", [False, True])
def test_large_lists_within_the_limit_are_decoded(fields: int, value_bytes: int, huffman: bool) -> None:
    pairs = tuple((b"token", (b"%d.eyJ-Z_" % number * value_bytes)[:value_bytes]) for number in range(fields))
    assert HeaderDecoder(65_536).decode(hpack.Encoder().encode(pairs, huffman=huffman))[0] == pairs
