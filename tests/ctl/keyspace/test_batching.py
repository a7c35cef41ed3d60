"""How `make-mirror` and `undo` split operations into transactions."""

from __future__ import annotations

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.keyspace.batching import batches


@pytest.mark.parametrize(
    ("value_sizes", "expected"),
    [
        ([], []),
        ([1, 1, 1, 1], [3, 1]),
        ([400, 400, 400], [2, 1]),
        ([1, 5000, 1, 1], [1, 1, 2]),
        ([5000], [1]),
    ],
    ids=["none", "by number", "by size", "an oversized operation is sent separately", "one oversized operation"],
)
def test_operations_are_split_in_order_into_batches_of_at_most_3_operations_and_1000_bytes(
    value_sizes: list[int], expected: list[int]
) -> None:
    operations = [
        pb.RequestOp(request_put=pb.PutRequest(key=b"%d" % number, value=bytes(size)))
        for number, size in enumerate(value_sizes)
    ]
    parts = list(batches(operations, 3, 1000))
    assert [len(part) for part in parts] == expected
    assert [operation for part in parts for operation in part] == operations
    assert all(pb.TxnRequest(success=part).ByteSize() <= 1000 for part in parts if len(part) > 1)
