"""The leases of a state that rewinds a running cluster."""

import io

import pytest

from dualmode.backups.format.folded_snapshots import Folded, row_name, write_database
from dualmode.backups.locations.interface import no_progress
from dualmode.storage.bbolt.files import HASH_BYTES
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.leases import decode_lease
from dualmode.storage.mvcc import keyvalue
from tests.backups.model_cluster import Cluster


@pytest.mark.parametrize(("renames", "ttls", "warned"), [(False, [30, 60], 1), (True, [30, 2], 0)])
def test_a_lease_that_ended_before_its_ttl_was_recorded_hardly_delays_a_running_lock(renames, ttls, warned):
    rows = (
        (row_name(lease), keyvalue.encode(b"lock/%d.read" % lease, lease, lease, 1, b"", lease)) for lease in (7, 8)
    )
    base = BboltFile(Cluster(1, 7, 1).snapshot()[:-HASH_BYTES])
    keys = write_database(Folded(base, rows, {7: 30}, False, 8, False, renames), file := io.BytesIO(), no_progress)
    result = BboltFile(file.getvalue())
    stored = {lease.lease_id: lease.ttl_seconds for lease in (decode_lease(row) for _, row in result.items(b"lease"))}
    leases = [keyvalue.lease_of(kv) for _, kv in result.items(b"key") if kv]
    assert ([stored[lease] for lease in leases], keys.with_unknown_ttl) == (ttls, warned)
    assert stored.keys().isdisjoint((7, 8)) == renames


@pytest.mark.parametrize("renames", [True, False])
def test_only_a_rewind_drops_the_keys_that_are_named_after_their_own_lease(renames):
    leases = {b"hex/4d": 77, b"decimal/77": 77, b"other/4e": 77, b"longer/14d": 77, b"none/0": 0}
    rows = (
        (row_name(number), keyvalue.encode(key, number, number, 1, b"", lease))
        for number, (key, lease) in enumerate(leases.items(), 2)
    )
    base = BboltFile(Cluster(1, 7, 1).snapshot()[:-HASH_BYTES])
    counts = write_database(Folded(base, rows, {77: 30}, False, 8, False, renames), file := io.BytesIO(), no_progress)
    kept = [keyvalue.key_of(kv) for _, kv in BboltFile(file.getvalue()).items(b"key") if kv]
    assert kept == list(leases)[2 * renames :]
    assert (counts.total, counts.with_lease) == (len(kept), len(kept) - 1)
