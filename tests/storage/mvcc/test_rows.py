"""The row schema: order and round trips."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dualmode.api.key_range import prefix_end
from dualmode.errors import StorageError
from dualmode.storage.mvcc import rows

KEYS = st.lists(st.sampled_from([b"\x00", b"\x01", b"\xff", b"a", b"\x00\x01"]), max_size=5).map(b"".join)
NUMBERS = st.one_of(st.integers(0, 3), st.integers(0, (1 << 63) - 1))
VERSIONS = st.tuples(KEYS, NUMBERS, NUMBERS)


@pytest.mark.slow
@given(VERSIONS, VERSIONS)
@example((b"a", 5, 0), (b"a\x00", 5, 0))
def test_history_rows_sort_by_key_then_newest_first(one: tuple[bytes, int, int], other: tuple[bytes, int, int]) -> None:
    """A history row is the RocksDB key that indexes a version, given as (key, revision, sub-revision)."""

    def order(version: tuple[bytes, int, int]) -> tuple[bytes, int, int]:
        return version[0], -version[1], -version[2]

    assert (rows.history_row(*one) < rows.history_row(*other)) == (order(one) < order(other))


@pytest.mark.slow
@given(VERSIONS)
def test_history_rows_are_read_back(version: tuple[bytes, int, int]) -> None:
    """A history row encodes (key, revision, sub-revision). Decoding returns the key in its escaped form, the prefix."""
    assert rows.history_of(rows.history_row(*version)) == (rows.history_prefix(version[0]), *version[1:])


@pytest.mark.slow
@given(KEYS, VERSIONS)
def test_a_history_prefix_holds_the_rows_of_its_key_and_no_others(key: bytes, version: tuple[bytes, int, int]) -> None:
    """A history row encodes (key, revision, sub-revision), and starts with the escaped key, its prefix."""
    prefix = rows.history_prefix(key)
    assert (prefix <= rows.history_row(*version) < prefix_end(prefix)) == (key == version[0])


def test_the_history_row_of_the_largest_key_round_trips() -> None:
    key = b"\x00" * (1536 * 1024)
    assert rows.history_of(rows.history_row(key, 2, 0)) == (rows.history_prefix(key), 2, 0)


def test_revision_row_keys_match_etcd() -> None:
    """After a one-byte prefix comes etcd's bbolt key. `revision_of` returns (revision, sub-revision, is tombstone)."""
    row = rows.revision_row(2, 1)
    assert row[1:] == bytes.fromhex("00000000000000025f0000000000000001")
    assert rows.revision_of(row) == (2, 1, False)
    assert rows.revision_of(row + rows.TOMBSTONE_MARK) == (2, 1, True)


def test_a_short_revision_row_is_refused() -> None:
    with pytest.raises(StorageError, match="invalid key"):
        rows.revision_of(b"R123")


@given(st.integers(-(1 << 63), (1 << 63) - 1), st.binary(max_size=3))
def test_the_rows_that_attach_keys_to_a_lease_sort_before_those_of_the_next_lease(lease: int, key: bytes) -> None:
    """Lease IDs are stored as unsigned integers, so -1 sorts last and has no successor."""
    prefix = rows.attachment_prefix(lease)
    assert prefix <= prefix + key < prefix_end(prefix)
    following = rows.attachment_prefix(lease + 1)
    assert lease == -1 or prefix_end(prefix) <= following


def test_the_state_row_round_trips_and_unknown_formats_are_refused() -> None:
    """The state row holds the store's counters. Its first byte is the format, of which 1 to 3 are readable."""
    state = rows.StoreState(7, 2, 9, -1, 3, 1, -1, 1000, 4)
    assert rows.StoreState.decode(state.encode()) == state
    for earlier in (b"\x01", b"\x02"):
        assert rows.StoreState.decode(earlier + state.encode()[1:]) == state
    with pytest.raises(StorageError, match="format 04"):
        rows.StoreState.decode(b"\x04" + state.encode()[1:])
    with pytest.raises(StorageError, match="format"):
        rows.StoreState.decode(b"")
