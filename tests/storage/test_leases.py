"""Lease rows."""

import pytest

from dualmode.api import leasepb
from dualmode.errors import StorageError
from dualmode.storage.leases import LeaseRow, decode_lease, encode_lease
from dualmode.storage.mvcc.store import Store


@pytest.mark.parametrize("lease", [LeaseRow(1, 60), LeaseRow(7587848943239472905, 9_000_000_000, 5), LeaseRow(-2, 3)])
def test_lease_encoding_matches_protobuf(lease: LeaseRow) -> None:
    message = leasepb.Lease(ID=lease.lease_id, TTL=lease.ttl_seconds, RemainingTTL=lease.remaining_seconds)
    assert encode_lease(lease) == message.SerializeToString()
    assert decode_lease(message.SerializeToString()) == lease


@pytest.mark.parametrize("damaged", [b"\x08", b"\x08\xff", b"\x0a\x01a"])
def test_damaged_leases_are_refused(damaged: bytes) -> None:
    with pytest.raises(StorageError):
        decode_lease(damaged)


def test_lease_attachments_follow_puts_and_deletions(store: Store) -> None:
    """`save` takes (ID, TTL, remaining TTL), and the third argument of `put` is a lease ID."""
    leases = store.leases
    store.begin_batch()
    leases.save(9, 60)
    leases.save(255, 70, 5)
    leases.save(3, 10)
    store.put(b"b", b"1", 255)
    store.put(b"a\x00", b"1", 255)
    store.put(b"c", b"1", 9)
    assert leases.keys_of(255) == [b"a\x00", b"b"]
    store.end_batch(1, 1)
    assert leases.all() == [LeaseRow(3, 10), LeaseRow(9, 60), LeaseRow(255, 70, 5)]
    assert leases.get(255) == LeaseRow(255, 70, 5)
    assert leases.get(4) is None
    store.begin_batch()
    store.put(b"b", b"2", 9)  # moves
    store.put(b"c", b"2")  # detaches
    assert leases.keys_of(9) == [b"b"]
    assert leases.keys_of(255) == [b"a\x00"]
    store.delete_range(b"a", b"z")
    leases.remove(255)
    store.end_batch(2, 1)
    assert leases.keys_of(9) == leases.keys_of(255) == []
    assert leases.get(255) is None


def test_an_unknown_field_with_a_tag_of_two_bytes_is_ignored() -> None:
    """Read as one byte, the tag would make the field's value pass for the tag of the remaining TTL."""
    assert decode_lease(b"\x08\x07\x80\x18\x18\x80\x2d\x00") == LeaseRow(7, 0, 0)


def test_a_field_that_is_not_a_number_is_refused() -> None:
    with pytest.raises(StorageError, match="unknown field"):
        decode_lease(b"\x08\x07\x12\x00")
