"""Snapshots of one revision, which are written from a full backup and later changes."""

import io

import pytest

from dualmode.api import mvccpb
from dualmode.backups.format.folded_snapshots import Folded, revision_in, row_name, write_database, write_folded
from dualmode.backups.locations.interface import no_progress
from dualmode.storage import authors
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.load import EtcdMeta
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.leases import LeaseRow, decode_lease, encode_lease
from dualmode.storage.mvcc.rows import RECORD_OVERHEAD_BYTES


@pytest.mark.parametrize(("is_backups_own_revision", "remaining_seconds"), [(True, 40), (False, 0)])
def test_a_checkpoint_applies_only_at_the_revision_of_its_backup(tmp_path, is_backups_own_revision, remaining_seconds):
    with (tmp_path / "backup").open("w+b") as file:
        writer = Writer(file)
        with writer.bucket(b"lease") as bucket:
            bucket.put_all([((9).to_bytes(8), encode_lease(LeaseRow(9, ttl_seconds=340, remaining_seconds=40)))])
        writer.finish()
    rows = iter([(row_name(2), mvccpb.KeyValue(key=b"lock", lease=9).SerializeToString())])

    with open_mapped(tmp_path / "backup") as backup:
        folded = Folded(backup.bbolt, rows, {}, is_backups_own_revision, revision=3, is_bumped=False)
        write_folded(folded, tmp_path / "folded", lambda *_: None)

    with open_mapped(tmp_path / "folded") as result:
        leases = [decode_lease(value) for _, value in result.bbolt.items(b"lease")]
    assert leases == [LeaseRow(9, 340, remaining_seconds)]


@pytest.mark.parametrize("stored", [None, 5, 100, 7000])
def test_a_new_revision_outdates_all_tokens_and_keeps_authentication_enabled(tmp_path, stored):
    with (tmp_path / "backup").open("w+b") as file:
        writer = Writer(file)
        with writer.bucket(b"auth") as bucket:
            bucket.put_all([(b"authEnabled", b"\x01"), *([(b"authRevision", stored.to_bytes(8))] if stored else [])])
        writer.finish()

    with open_mapped(tmp_path / "backup") as backup:
        folded = Folded(backup.bbolt, iter([]), {}, keeps_leases=True, revision=100, is_bumped=True)
        write_folded(folded, tmp_path / "folded", lambda *_: None)

    with open_mapped(tmp_path / "folded") as result:
        rows = dict(result.bbolt.items(b"auth"))
    raised = rows.pop(b"authRevision")
    assert len(raised) == 8, "etcd reads the first 8 bytes"
    assert int.from_bytes(raised) > max(stored or 0, 100)
    assert rows == {b"authEnabled": b"\x01"}


def fold(buckets, rows=(), **fields):
    """Return the database that is written at revision 500 from a backup with `buckets`, and its key counts."""
    writer = Writer(base := io.BytesIO())
    for name, items in sorted(buckets.items()):
        with writer.bucket(name) as bucket:
            bucket.put_all(sorted(items.items()))
    writer.finish()
    folded = Folded(BboltFile(base.getvalue()), iter(rows), {}, False, 500, False)._replace(**fields)
    counts = write_database(folded, file := io.BytesIO(), no_progress)
    return BboltFile(file.getvalue()), counts


@pytest.mark.parametrize(
    ("fields", "last_claimed"),
    [
        pytest.param({}, 500, id="an earlier state"),
        pytest.param({"is_bumped": True, "state_revision": 80}, 80, id="a raised revision"),
        pytest.param({"is_bumped": True, "state_revision": 80, "renames_leases": True}, 0, id="renamed leases"),
    ],
)
def test_a_state_names_its_authors_only_for_the_revisions_that_it_has_unchanged(fields, last_claimed):
    result, _ = fold({b"meta": {authors.META_ITEM: authors.encode([authors.Author(0, 2, 11)])}}, **fields)
    named = authors.decode(EtcdMeta.read(result).authors)
    assert [revision for revision in range(1, 600) if authors.author_of(named, revision)] == [
        *range(1, last_claimed + 1)
    ]
    assert named[0].id == 11


@pytest.mark.parametrize(("is_bumped", "index"), [(False, 9), (True, 0)])
def test_a_state_is_compacted_at_its_revision_and_has_the_users_but_not_the_alarms(is_bumped, index):
    buckets = {b"alarm": {b"a": b""}, b"authUsers": {b"root": b"r"}, b"meta": {b"consistent_index": (9).to_bytes(8)}}
    result, _ = fold(buckets, is_bumped=is_bumped)
    meta = EtcdMeta.read(result)
    assert (meta.scheduled_compaction, meta.finished_compaction, meta.consistent_index) == (500, 500, index)
    assert [revision_in(name) for name, _ in result.items(b"key")] == [500]
    assert (list(result.items(b"alarm")), list(result.items(b"authUsers"))) == ([], [(b"root", b"r")])


def test_a_rewind_gives_each_lease_a_new_positive_id_and_leaves_permanent_keys_alone():
    leases = range(100)
    kvs = [mvccpb.KeyValue(key=b"key%d" % lease, lease=lease).SerializeToString() for lease in leases]
    result, counts = fold({}, [(row_name(2 + at), kv) for at, kv in enumerate(kvs)], renames_leases=True)
    permanent, *leased = [kv for _, kv in result.items(b"key") if kv]
    renamed = {mvccpb.KeyValue.FromString(kv).lease for kv in leased}
    assert (permanent, len(renamed), counts.total, counts.with_lease) == (kvs[0], 99, 100, 99)
    assert min(renamed) > max(leases)
    assert {name for name, _ in result.items(b"lease")} == {lease.to_bytes(8) for lease in renamed}


def test_the_counts_cover_all_keys_and_only_unrecorded_leases_have_an_unknown_ttl():
    """The backup has the lease 1, its changes have the lease 2, and neither has the lease 3."""
    leases = [0] * 60 + [1] * 20 + [2] * 10 + [3] * 5
    kvs = [mvccpb.KeyValue(key=b"%d" % at, lease=lease).SerializeToString() for at, lease in enumerate(leases)]
    stored = {b"lease": {(1).to_bytes(8): encode_lease(LeaseRow(1, 30))}}
    _, counts = fold(stored, [(row_name(2 + at), kv) for at, kv in enumerate(kvs)], ttls={2: 30})
    assert counts == (95, 35, 5, sum(len(row_name(2)) + len(kv) + RECORD_OVERHEAD_BYTES for kv in kvs))
