"""The encoding of Raft entries and its cache."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import raftpb
from dualmode.raft import Entry, EntryType
from dualmode.storage.raft_entries import drop_cached_encodings, encode_entries, encode_entry

numbers = st.one_of(st.integers(0, 300), st.sampled_from([0x3FFF, 0x4000, 0x4001]), st.integers(0, 2**64 - 1))
entry_lists = st.lists(
    st.builds(Entry, st.sampled_from(EntryType), numbers, numbers, st.binary(max_size=200)), max_size=6
)


@pytest.mark.slow
@given(entry_lists)
def test_batch_encoding_matches_single_entry_encoding(entries: list[Entry]) -> None:
    found = encode_entries(entries)
    assert found == [encode_entry(entry) for entry in entries]
    for encoded, entry in zip(found, entries, strict=True):
        decoded = raftpb.Entry.FromString(encoded)
        assert (decoded.Type, decoded.Term, decoded.Index, decoded.Data) == (
            entry.type,
            entry.term,
            entry.index,
            entry.data,
        )


@pytest.mark.slow
@given(st.integers(0, 2**40), st.integers(1, 40))
def test_batch_encoding_handles_every_varint_length_of_the_index(first: int, count: int) -> None:
    for start in (first, 0x4000 - count // 2, 0x20_0000 - count // 2, 0x1000_0000 - count // 2):
        entries = [Entry(term=3, index=index, data=b"x") for index in range(max(start, 0), start + count)]
        assert encode_entries(entries) == [encode_entry(entry) for entry in entries]


def test_encoded_bytes_are_cached_until_released() -> None:
    entries = [Entry(term=1, index=5, data=b"data"), Entry(term=1, index=6)]
    encode_entries(entries, keeps=False)
    assert [entry.encoded for entry in entries] == [b"", b""]
    encodings = encode_entries(entries)
    assert [entry.encoded for entry in entries] == encodings
    assert all(again is before for again, before in zip(encode_entries(entries), encodings, strict=True))
    drop_cached_encodings(entries)
    assert [entry.encoded for entry in entries] == [b"", b""]


def test_cached_bytes_do_not_affect_equality_or_repr() -> None:
    entry, same = Entry(term=1, index=5, data=b"data"), Entry(term=1, index=5, data=b"data")
    encode_entries([entry])
    assert entry == same
    assert repr(entry) == repr(same)
