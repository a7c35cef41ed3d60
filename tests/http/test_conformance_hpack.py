"""RFC 7541: every representation is decoded, and an invalid one causes COMPRESSION_ERROR."""

import hpack
import pytest

from dualmode.http.interface import ErrorCode as E
from dualmode.http.interface import Fields, RequestReceived
from dualmode.http.options import Http2Options
from tests.http.conformance import Case, connection_error, parameters, responded, run
from tests.http.wire import (
    CONTINUATION,
    END_HEADERS,
    END_STREAM,
    HEAD,
    HEADERS,
    PSEUDO,
    RST_STREAM,
    TRAILERS,
    Wire,
    block,
    data,
    frame,
    literal,
    parse_frames,
    settings,
)

HEAD_BLOCK = block(*PSEUDO)
# h2 reports these errors as PROTOCOL_ERROR.
COMPRESSION_ERROR = connection_error(E.COMPRESSION_ERROR, E.PROTOCOL_ERROR)


def blocks(*encoded: bytes) -> tuple[bytes, ...]:
    """Return requests with these header blocks on streams 1, 3, 5 and so on."""
    return tuple(frame(HEADERS, END_HEADERS | END_STREAM, 1 + 2 * offset, sent) for offset, sent in enumerate(encoded))


VALID = [
    Case("2.3.1", "static table", blocks(b"\x83\x86\x84\x01\x04here"), responded()),
    Case(
        "6.1",
        "indexed from the dynamic table",
        blocks(HEAD_BLOCK + literal(b"x", b"y", 0x40), HEAD_BLOCK + b"\xbe"),
        responded(1, 3),
    ),
    Case("6.2.1", "literal with incremental indexing, indexed name", blocks(HEAD_BLOCK + b"\x50\x04gzip"), responded()),
    Case(
        "6.2.1",
        "literal with incremental indexing, new name",
        blocks(HEAD_BLOCK + literal(b"x", b"y", 0x40)),
        responded(),
    ),
    Case("6.2.2", "literal without indexing, indexed name", blocks(HEAD_BLOCK + b"\x0f\x01\x04gzip"), responded()),
    Case("6.2.3", "literal never indexed, indexed name", blocks(HEAD_BLOCK + b"\x1f\x01\x04gzip"), responded()),
    Case("6.2.3", "literal never indexed, new name", blocks(HEAD_BLOCK + literal(b"x", b"y", 0x10)), responded()),
    Case("6.3", "table size update within the limit", blocks(b"\x3f\xe1\x1f" + HEAD_BLOCK), responded()),
    Case("6.3", "two table size updates", blocks(b"\x20\x3f\xe1\x1f" + HEAD_BLOCK), responded()),
    Case("6.3", "two table size updates that look like three", blocks(b"\x20\x3f\x21" + HEAD_BLOCK), responded()),
    Case(
        "5.2",
        "Huffman",
        blocks(hpack.Encoder().encode(PSEUDO, huffman=True), HEAD_BLOCK + b"\x00\x01x\x81\x1f"),
        responded(),
    ),
    Case(
        "5.1",
        "integer of several bytes",
        blocks(HEAD_BLOCK + b"\x00\x01x\x7f\x80\x01" + bytes(255).replace(b"\0", b"a")),
        responded(),
    ),
]

INVALID = [
    Case("2.3.3", "index above both tables", blocks(HEAD_BLOCK + b"\xbe"), COMPRESSION_ERROR),
    Case("2.3.3", "name index above both tables", blocks(HEAD_BLOCK + b"\x7f\x00\x01x"), COMPRESSION_ERROR),
    Case("6.1", "index 0", blocks(HEAD_BLOCK + b"\x80"), COMPRESSION_ERROR),
    Case("4.2", "table size update at the end", blocks(HEAD_BLOCK + b"\x20"), COMPRESSION_ERROR),
    Case(
        "4.2",
        "three table size updates",
        blocks(b"\x20\x20\x20" + HEAD_BLOCK),
        COMPRESSION_ERROR,
        h2_differs="hpack does not count them",
    ),
    Case("6.3", "table size update above the limit", blocks(b"\x3f\xe2\x1f" + HEAD_BLOCK), COMPRESSION_ERROR),
    Case(
        "5.2", "Huffman padding of more than 7 bits", blocks(HEAD_BLOCK + b"\x00\x01x\x82\x1f\xff"), COMPRESSION_ERROR
    ),
    Case("5.2", "Huffman padding that is not all ones", blocks(HEAD_BLOCK + b"\x00\x01x\x81\x18"), COMPRESSION_ERROR),
    Case("5.2", "Huffman end of string", blocks(HEAD_BLOCK + b"\x00\x01x\x84\xff\xff\xff\xff"), COMPRESSION_ERROR),
    Case(
        "5.1",
        "integer without end",
        blocks(HEAD_BLOCK + b"\x7f\xff\xff\xff\xff\xff\xff\xff\xff\x7f"),
        COMPRESSION_ERROR,
    ),
    Case("5.1", "integer is truncated", blocks(HEAD_BLOCK + b"\x7f\x80"), COMPRESSION_ERROR),
    Case("5.2", "name is truncated", blocks(HEAD_BLOCK + b"\x00\x05ab"), COMPRESSION_ERROR),
    Case("5.2", "value is truncated", blocks(HEAD_BLOCK + b"\x00\x01a\x05b"), COMPRESSION_ERROR),
    Case("5.2", "value missing", blocks(HEAD_BLOCK + b"\x00\x01a"), COMPRESSION_ERROR),
    Case("6.2", "literal that ends after its first byte", blocks(HEAD_BLOCK + b"\x40"), COMPRESSION_ERROR),
]


@pytest.mark.parametrize(("engine", "case"), parameters([*VALID, *INVALID]))
def test_header_blocks_have_the_outcome_that_rfc_7541_requires(engine: str, case: Case) -> None:
    """A valid HPACK block gets a response, and an invalid one is a connection error. `run` asserts the outcome."""
    run(engine, case)


@pytest.mark.parametrize("engine", ["native", "h2"])
def test_an_oversized_header_list_resets_only_its_stream(engine: str) -> None:
    """Other streams continue, and the dynamic table stays in sync with the client's."""
    wire = Wire(engine, options=Http2Options(header_list_bytes=1000))
    large = HEAD_BLOCK + literal(b"a", b"v" * 100) * 10 + literal(b"x", b"y", 0x40)
    wire.feed(frame(HEADERS, END_HEADERS, 1, HEAD_BLOCK), *blocks(HEAD_BLOCK, large, HEAD_BLOCK + b"\xbe")[1:])
    assert [(sent.stream_id, sent.code) for sent in wire.of_kind(RST_STREAM)] == [(3, E.ENHANCE_YOUR_CALM)]
    (event,) = wire.events_of(RequestReceived)
    assert (event.stream_id, event.head.get(b"x")) == (5, b"y")
    wire.feed(data(1, b"", end=True))
    assert [event.stream_id for event in wire.events_of(RequestReceived)] == [5, 1]


@pytest.mark.parametrize("engine", ["native", "h2"])
def test_an_oversized_header_block_in_many_frames_resets_only_its_stream(engine: str) -> None:
    wire = Wire(engine)
    field = b"\x00\x01a\x7f\x81\x7f" + b"v" * 16_384
    large_block = HEAD_BLOCK + field * 20
    frames = [frame(HEADERS, END_STREAM, 1, large_block[:16_384])]
    frames += [
        frame(CONTINUATION, 0, 1, large_block[offset : offset + 16_384])
        for offset in range(16_384, len(large_block), 16_384)
    ]
    wire.feed(*frames, frame(CONTINUATION, END_HEADERS, 1), *blocks(HEAD_BLOCK, HEAD_BLOCK)[1:])
    assert [(sent.stream_id, sent.code) for sent in wire.of_kind(RST_STREAM)] == [(1, E.ENHANCE_YOUR_CALM)]
    assert [event.stream_id for event in wire.events_of(RequestReceived)] == [3]


@pytest.mark.parametrize("engine", ["native", "h2"])
def test_a_value_may_have_outer_spaces_but_no_line_break(engine: str) -> None:
    """Go's servers also accept outer spaces and do not strip them."""
    wire = Wire(engine)
    wire.feed(*blocks(HEAD_BLOCK + literal(b"token", b" x "), HEAD_BLOCK + literal(b"token", b"x\n"), HEAD_BLOCK))
    assert [(sent.stream_id, sent.code) for sent in wire.of_kind(RST_STREAM)] == [(3, E.PROTOCOL_ERROR)]
    received = [(event.stream_id, event.head.get(b"token")) for event in wire.events_of(RequestReceived)]
    assert received == [(1, b" x "), (5, None)]


@pytest.mark.parametrize("engine", ["native", "h2"])
def test_responses_other_than_grpc_have_a_date(engine: str) -> None:
    """Stream 1 gets a date, stream 3 keeps its own, and the gRPC headers and trailers of stream 5 get none."""
    wire = Wire(engine, options=Http2Options(date=lambda: b"today"), auto_respond=False)
    wire.feed(*blocks(HEAD_BLOCK, HEAD_BLOCK, HEAD_BLOCK))
    json = Fields((b":status", b"200"), (b"content-type", b"application/json"))
    wire.server.respond(1, json, b"{}")
    wire.server.start_response(3, json.plus((b"date", b"yesterday")))
    wire.server.respond(5, HEAD, b"", TRAILERS)
    decoder = hpack.Decoder()
    blocks_sent = [sent.payload for sent in parse_frames(wire.server.take_output()) if sent.kind == HEADERS]
    dates = [[value for name, value in decoder.decode(sent, raw=True) if name == b"date"] for sent in blocks_sent]
    assert dates == [[b"today"], [b"yesterday"], [], []]


@pytest.mark.parametrize("engine", ["native", "h2"])
def test_the_smallest_of_several_header_table_sizes_is_confirmed_by_a_size_update(engine: str) -> None:
    """The client's decoder has evicted its entries and expects a size update that confirms it."""
    wire = Wire(engine)
    wire.feed(settings((1, 0), (1, 4096)), *blocks(HEAD_BLOCK))  # setting 1 is HEADER_TABLE_SIZE
    (response, *_) = wire.of_kind(HEADERS)
    assert response.payload[:1] == b"\x20"


def test_the_dynamic_table_is_updated_even_by_rejected_requests() -> None:
    """A refused or malformed request has still changed the compression state (RFC 9113 section 4.3).

    The first request has only `:method`, but indexes x=y (0x40). The second refers to that entry (0xbe).
    """
    wire = Wire()
    wire.feed(*blocks(block(PSEUDO[0]) + literal(b"x", b"y", 0x40), HEAD_BLOCK + b"\xbe"))
    (event,) = wire.events_of(RequestReceived)
    assert event.head.get(b"x") == b"y"
