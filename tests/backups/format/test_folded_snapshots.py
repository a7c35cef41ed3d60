"""Snapshots of one revision, which are written from a full backup and later changes."""

import pytest

from dualmode.api import mvccpb
from dualmode.backups.format.folded_snapshots import Folded, row_name, write_folded
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.leases import LeaseRow, decode_lease, encode_lease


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
