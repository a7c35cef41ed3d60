"""Which keys of the v2 API a snapshot and a log may leave."""

import json

import pytest

from dualmode.api import etcdserverpb
from dualmode.errors import StorageError
from dualmode.member.offline.v2_keys import find_v2_keys
from dualmode.member.snapshots import v2_store
from dualmode.storage.wal import LogEntry

SECOND = 10**9


def request(method, path="/1/a/b", **fields):
    return etcdserverpb.Request(ID=1, Method=method, Path=path, **fields).SerializeToString()


def entries(requests):
    return [LogEntry(0, 1, index, data) for index, data in enumerate(requests, 1)]


PUT, DELETE, LATER = request("PUT"), request("DELETE"), request("SYNC", "", Time=9 * SECOND)


@pytest.mark.parametrize(
    ("requests", "expected"),
    [
        ([request("PUT", "/0/version"), request("QGET"), request("PUT", Dir=True)], []),
        ([PUT, LATER], ["/a/b"]),
        ([PUT, DELETE], []),
        ([PUT, request("DELETE", PrevValue="x")], ["/a/b"]),
        ([PUT, request("DELETE", "/1/a", Dir=True)], ["/a/b"]),
        ([PUT, request("DELETE", "/1/", Recursive=True)], ["/a/b"]),  # etcd refuses to delete the root.
        ([PUT, request("PUT", "/1/ab"), request("DELETE", "/1/a", Recursive=True)], ["/ab"]),
        ([request("POST"), DELETE], ["/a/b/"]),
        ([request("POST"), request("DELETE", Recursive=True)], []),
        ([PUT, request("PUT", Expiration=SECOND), LATER], []),
        ([PUT, request("PUT", Expiration=SECOND, PrevExist=False), LATER], ["/a/b"]),
        ([request("PUT", Expiration=10 * SECOND), LATER], ["/a/b"]),
    ],
)
def test_a_key_counts_unless_it_is_certainly_gone(requests, expected):
    assert find_v2_keys(b"", entries(requests), len(requests)) == expected


def test_an_uncommitted_deletion_does_not_count():
    assert find_v2_keys(b"", entries([PUT, DELETE]), 1) == ["/a/b"]


@pytest.mark.parametrize(
    ("expiry", "expected"), [("0001-01-01T00:00:00Z", ["/a"]), ("1970-01-01T01:00:01.123456789+01:00", [])]
)
def test_the_keys_of_the_snapshot_count_until_they_expire(expiry, expected):
    store = json.loads(v2_store.encode([], [7], "3.5.0", 1))
    store["Root"]["Children"]["1"]["Children"] = {"a": {"Path": "/1/a", "ExpireTime": expiry, "Children": None}}
    assert find_v2_keys(json.dumps(store).encode(), entries([LATER]), 1) == expected


def test_an_unreadable_store_is_not_taken_for_an_empty_one():
    with pytest.raises(StorageError, match="cannot read etcd's v2 store"):
        find_v2_keys(b"{}", [], 0)
