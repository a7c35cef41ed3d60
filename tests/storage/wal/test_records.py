"""Frames and records against protobuf, and against bytes of real etcd."""

from typing import Any

import google_crc32c
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import raftpb, walpb
from dualmode.runtime.varints import varint
from dualmode.storage.raft_entries import encode_entry
from dualmode.storage.wal import records
from dualmode.storage.wal.records import Encoder, LogEntry, encode_hard_state, encode_snapshot
from dualmode.storage.wal.replay import Replay
from dualmode.storage.wal.scan import (
    Damage,
    ScannedRecord,
    decode_entry,
    decode_hard_state,
    decode_snapshot,
    parse_record,
    scan,
)

UINT64 = st.one_of(st.integers(0, 300), st.integers(0, (1 << 64) - 1))
NUMBERS = st.one_of(st.integers(0, 300), st.integers(0, (1 << 50)))
ENTRIES = st.builds(
    LogEntry,
    st.integers(0, 2),
    NUMBERS,
    st.one_of(st.integers(1, 300), st.integers(1, 1 << 50)),
    st.binary(max_size=40),
)


def test_the_first_record_matches_etcd() -> None:
    """Every etcd WAL starts with a CRC record that has the checksum 0 and no data."""
    assert records.frame(records.CRC, 0, None) == bytes.fromhex("04000000000000840804100000000000")


@pytest.mark.slow
@given(ENTRIES)
def test_entry_encoding_matches_gogoproto(entry: LogEntry) -> None:
    message = raftpb.Entry(Type=entry.type, Term=entry.term, Index=entry.index)
    if entry.data:
        message.Data = entry.data
    assert encode_entry(entry) == message.SerializeToString()


@pytest.mark.slow
@given(ENTRIES, NUMBERS, UINT64)
def test_omitted_fields_decode_as_zero(entry: LogEntry, term: int, vote: int) -> None:
    """etcd omits zero fields from its log since 3.7."""

    def record(kind: int, message: Any) -> ScannedRecord:
        frame = walpb.Record(type=kind, data=message.SerializeToString()).SerializeToString()
        return ScannedRecord(0, 0, *parse_record(frame, 0, len(frame)))

    numbers = {"Type": entry.type, "Term": entry.term, "Index": entry.index, "Data": entry.data}
    written = raftpb.Entry(**{name: value for name, value in numbers.items() if value})
    assert decode_entry(record(records.ENTRY, written)) == entry
    state = raftpb.HardState(**{name: value for name, value in (("term", term), ("vote", vote)) if value})
    assert decode_hard_state(record(records.STATE, state)) == (term, vote, 0)
    assert decode_snapshot(record(records.SNAPSHOT, walpb.Snapshot())) == (0, 0)


@pytest.mark.slow
@given(NUMBERS, UINT64, NUMBERS)
def test_hard_state_encoding_matches_gogoproto(term: int, vote: int, commit: int) -> None:
    message = raftpb.HardState(term=term, vote=vote, commit=commit)
    assert encode_hard_state((term, vote, commit)) == message.SerializeToString()


@pytest.mark.slow
@given(NUMBERS, NUMBERS)
def test_snapshot_record_encoding_matches_gogoproto(index: int, term: int) -> None:
    message = walpb.Snapshot(index=index, term=term)
    assert encode_snapshot(index, term, None) == message.SerializeToString()
    message.conf_state.CopyFrom(raftpb.ConfState(voters=[1, 2]))
    conf_state = message.conf_state.SerializeToString()
    assert encode_snapshot(index, term, conf_state) == message.SerializeToString()


@pytest.mark.slow
@given(st.lists(ENTRIES, max_size=6), st.integers(0, (1 << 32) - 1))
def test_the_fast_encoder_matches_the_plain_one(entries: list[LogEntry], crc: int) -> None:
    """`Encoder.entries` encodes a batch, and `Encoder.record` a single record. Both continue the running CRC."""
    fast, plain = Encoder(crc), Encoder(crc)
    expected = [plain.record(records.ENTRY, encode_entry(entry)) for entry in entries]
    assert b"".join(fast.entries(entries)) == b"".join(expected)
    assert fast.crc == plain.crc


@pytest.mark.slow
@given(st.lists(ENTRIES, max_size=6), st.binary(max_size=20), st.integers(0, 3))
def test_records_round_trip(entries: list[LogEntry], metadata: bytes, zeros: int) -> None:
    encoder = Encoder()
    segment = encoder.segment_head(metadata, (1, 2, 3)) + b"".join(encoder.entries(entries))
    segment += encoder.record(records.SNAPSHOT, encode_snapshot(4, 5, b"conf")) + bytes(8 * zeros)
    head, meta, state, *body, snapshot = scan(segment)
    assert (head.type, head.crc, head.data) == (records.CRC, 0, None)
    assert (meta.type, meta.data) == (records.METADATA, metadata)
    assert decode_hard_state(state) == (1, 2, 3)
    assert [decode_entry(record) for record in body] == entries
    assert decode_snapshot(snapshot) == (4, 5)
    crc = google_crc32c.value(b"")
    for record in (meta, state, *body, snapshot):
        crc = google_crc32c.extend(crc, record.data)
        assert record.crc == crc
        message = walpb.Record.FromString(
            segment[record.offset + 8 : record.offset + 8 + frame_length(segment, record.offset)]
        )
        assert (message.type, message.crc, message.data) == (record.type, record.crc, record.data)


def frame_length(segment: bytes, offset: int) -> int:
    return int.from_bytes(segment[offset : offset + 7], "little")


@pytest.mark.parametrize(
    ("record_type", "data"),
    [
        (records.METADATA, None),
        (records.ENTRY, None),
        (records.CRC, b"x"),
        (records.ENTRY, b""),
        (records.ENTRY, b"\x08\x00\x10\x01\x18"),
        (records.ENTRY, b"\x08\x00\x10\x01\x18\x01\x2a\x00"),
        (records.ENTRY, b"\x08\x00\x10\x01\x18\x01\x22\x05abc"),
        (records.ENTRY, b"\x08\x00\x10\x01\x18\x01\x22"),
        (records.ENTRY, b"\x08\x03\x10\x01\x18\x01"),
        (records.ENTRY, b"\x08\x00\x10\x01\x18\x00"),
        (records.STATE, b"\x08\x01\x10\x01\x18\x01\x20\x01"),
        (records.SNAPSHOT, b"\x08\x01\x10\x01\x20\x01"),
        (records.SNAPSHOT, b"\x08" + varint(1 << 60) + b"\x10\x01"),
        (records.SNAPSHOT, b"\x08" + b"\xff" * 11 + b"\x10\x01"),
    ],
)
def test_a_record_with_a_valid_checksum_and_invalid_content_is_corruption(record_type: int, data: bytes | None) -> None:
    """The protobuf payloads are missing, unexpected or truncated, or have unknown fields or out-of-range values."""
    encoder = Encoder()
    segment = encoder.segment_head(b"", None)
    with pytest.raises(Damage) as raised:
        Replay().take(segment + encoder.record(record_type, data))
    assert raised.value.offset == len(segment)


@pytest.mark.parametrize(
    "record",
    [
        b"",
        b"\x08\x02\x10",
        b"\x08\x06\x10\x00",
        b"\x08\x02\x10\x00\x22\x00",
        b"\x08\x02\x10\xff",
        b"\x08\x02\x10\x00\x1a",
    ],
)
def test_an_unparsable_record_is_corruption(record: bytes) -> None:
    with pytest.raises(Damage, match="unreadable record"):
        parse_record(record, 0, len(record))


@pytest.mark.parametrize(
    ("name", "parsed"),
    [
        ("0000000000000001-00000000000000ff.wal", (1, 255)),
        ("0000000000000001-00000000000000ff.wal.broken", None),
        ("0.tmp", None),
        ("000000000000000g-0000000000000000.wal", None),
        ("0000000000000000_0000000000000000.wal", None),
    ],
)
def test_only_valid_segment_names_are_parsed(name: str, parsed: tuple[int, int] | None) -> None:
    assert records.parse_segment_name(name) == parsed
    if parsed:
        assert records.segment_name(*parsed) == name
