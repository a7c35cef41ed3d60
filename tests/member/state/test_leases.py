"""Granting, revoking and checkpointing on a real store."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.lease.lessor import AppliedLeases, Lessor
from dualmode.member.state.headers import ResponseHeaders
from dualmode.member.state.leases import apply_checkpoint, apply_grant, apply_revoke
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.changes import Commit
from dualmode.storage.mvcc.store import Store


class LeaseStore:
    """A store and a lessor, with one request per apply batch."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.open()

    def open(self) -> None:
        self.store = Store(Backend.open(self.directory))
        self.lessor = Lessor(2)
        self.lessor.load(self.store.leases.all())
        self.leases = AppliedLeases(self.lessor, lambda: 0.0)

    def close(self) -> None:
        self.store.backend.close()

    def header_field(self) -> bytes:
        return ResponseHeaders(1, 2).field(self.store.revision)

    def apply(self, request: Any) -> tuple[Any, list[Commit]]:
        """Apply a request, and return its response or error together with the commits."""
        outcome: Any
        self.store.begin_batch()
        try:
            if isinstance(request, pb.LeaseGrantRequest):
                encoded = apply_grant(self.leases, self.store.leases, request, self.header_field)
                outcome = pb.LeaseGrantResponse.FromString(encoded)
            elif isinstance(request, pb.LeaseRevokeRequest):
                encoded = apply_revoke(self.store, self.leases, self.store.leases, request, self.header_field)
                outcome = pb.LeaseRevokeResponse.FromString(encoded)
            else:
                encoded = apply_checkpoint(self.leases, self.store.leases, request, self.header_field)
                outcome = pb.LeaseCheckpointResponse.FromString(encoded)
        except RpcError as error:
            outcome = error
        return outcome, self.store.end_batch(self.store.applied_index + 1, 1)

    def put(self, key: bytes, lease_id: int) -> None:
        self.store.begin_batch()
        self.store.put(key, b"v", lease_id)
        self.store.end_batch(self.store.applied_index + 1, 1)


@pytest.fixture
def state(tmp_path: Path) -> Iterator[LeaseStore]:
    state = LeaseStore(tmp_path / "store")
    yield state
    state.close()


def test_a_granted_lease_survives_a_restart(state: LeaseStore) -> None:
    """A TTL of 1 s is raised to the minimum of 2 s.

    A grant changes no key, so it produces no commits (new revisions).
    """
    response, commits = state.apply(pb.LeaseGrantRequest(ID=5, TTL=1))
    assert (response.ID, response.TTL, response.header.revision, commits) == (5, 2, 1, [])
    state.apply(pb.LeaseGrantRequest(ID=-6, TTL=100))
    state.apply(pb.LeaseCheckpointRequest(checkpoints=[pb.LeaseCheckpoint(ID=-6, remaining_TTL=40)]))
    state.close()
    state.open()
    found = [(lease.lease_id, lease.ttl_seconds, lease.remaining_seconds) for lease in state.lessor.by_expiry()]
    assert sorted(found) == [(-6, 100, 40), (5, 2, 0)]


def test_the_longest_ttl_that_etcd_accepts_is_granted(state: LeaseStore) -> None:
    state.apply(pb.LeaseGrantRequest(ID=5, TTL=9_000_000_000))
    assert [row.ttl_seconds for row in state.store.leases.all()] == [9_000_000_000]


def test_refused_grants_write_nothing(state: LeaseStore) -> None:
    """`apply` returns the response or error, and the list of revisions that the request committed."""
    state.apply(pb.LeaseGrantRequest(ID=5, TTL=60))
    assert state.apply(pb.LeaseGrantRequest(ID=5, TTL=90)) == (errors.LEASE_EXISTS, [])
    assert state.apply(pb.LeaseGrantRequest(ID=0, TTL=90)) == (errors.LEASE_NOT_FOUND, [])
    for lease_id in (5, 6):
        request = pb.LeaseGrantRequest(ID=lease_id, TTL=9_000_000_001)
        assert state.apply(request) == (errors.LEASE_TTL_TOO_LARGE, [])
    assert [(row.lease_id, row.ttl_seconds) for row in state.store.leases.all()] == [(5, 60)]


def test_revoking_deletes_the_keys_in_order_at_one_revision(state: LeaseStore) -> None:
    state.apply(pb.LeaseGrantRequest(ID=5, TTL=60))
    state.apply(pb.LeaseGrantRequest(ID=6, TTL=60))
    for key, lease_id in ((b"c", 5), (b"a", 5), (b"b", 6), (b"moved", 5), (b"freed", 5), (b"z\xff", 5)):
        state.put(key, lease_id)
    state.put(b"moved", 6)
    state.put(b"freed", 0)
    response, (commit,) = state.apply(pb.LeaseRevokeRequest(ID=5))
    assert commit.revision == response.header.revision == state.store.revision == 10
    assert [(change.key, change.is_delete) for change in commit.changes] == [
        (b"a", True),
        (b"c", True),
        (b"z\xff", True),
    ]
    assert not state.lessor.has(5)
    assert list(state.store.leases.keys_of(5)) == []
    assert list(state.store.leases.keys_of(6)) == [b"b", b"moved"]
    assert state.store.get(b"freed") is not None
    state.close()
    state.open()
    assert [lease.lease_id for lease in state.lessor.by_expiry()] == [6]


def test_revoking_a_lease_without_keys_does_not_advance_the_revision(state: LeaseStore) -> None:
    state.apply(pb.LeaseGrantRequest(ID=5, TTL=60))
    response, commits = state.apply(pb.LeaseRevokeRequest(ID=5))
    assert (response.header.revision, commits) == (1, [])
    assert state.apply(pb.LeaseRevokeRequest(ID=5)) == (errors.LEASE_NOT_FOUND, [])


def test_keys_attached_in_the_same_apply_batch_are_deleted_too(state: LeaseStore) -> None:
    """An apply batch writes several log entries to the store together, so the revocation must see the unwritten put."""
    state.apply(pb.LeaseGrantRequest(ID=5, TTL=60))
    store = state.store
    store.begin_batch()
    store.put(b"a", b"v", 5)
    apply_revoke(store, state.leases, store.leases, pb.LeaseRevokeRequest(ID=5), state.header_field)
    commits = store.end_batch(99, 1)
    assert [(commit.revision, [change.is_delete for change in commit.changes]) for commit in commits] == [
        (2, [False]),
        (3, [True]),
    ]
    assert store.get(b"a") is None


def test_checkpoints_of_revoked_leases_are_ignored(state: LeaseStore) -> None:
    """Lease 5 does not exist, as after a revocation. Its checkpoint succeeds but stores nothing."""
    response, commits = state.apply(pb.LeaseCheckpointRequest(checkpoints=[pb.LeaseCheckpoint(ID=5, remaining_TTL=40)]))
    assert (response.header.revision, commits) == (1, [])
    assert state.store.leases.all() == []
