"""The comparison of a member's store, and of the state that it derives from the store, with the reference model."""

from __future__ import annotations

from dualmode.member.server import MemberServer
from dualmode.storage.mvcc import rows
from tests.sim.reference.calls import brief
from tests.sim.reference.oracle import Oracle
from tests.sim.trace import Violation


def check_stored_state(name: str, member: MemberServer, oracle: Oracle) -> None:
    """Raise Violation unless a member has the model's keys, leases, alarms and accounts for its applied index."""
    store, accounts = member.store, member.management.accounts
    state = oracle.state_at(store.applied_index)
    pairs = {
        "keys": (store.select(b"\0", b"\0", 0), [state.keys[key].SerializeToString() for key in sorted(state.keys)]),
        "stored leases": ({one.lease_id: one.ttl_seconds for one in store.leases.all()}, state.leases),
        "leases": ({one.lease_id for one in member.lessor.by_expiry()}, set(state.leases)),
        "attached keys": (list(map(store.leases.keys_of, state.leases)), list(map(state.keys_of, state.leases))),
        "alarms": ({(one.memberID, one.alarm) for one in member.replica.applier.alarms.raised()}, state.alarms),
        "authentication": (accounts.is_enabled, state.accounts.is_enabled),
        "auth revision": (accounts.revision, state.accounts.revision),
        "users": (
            {user.name.decode(): set(user.roles) for user in accounts.users()},
            {name: user.roles for name, user in state.accounts.users.items()},
        ),
        "roles": ({role.name.decode() for role in accounts.roles()}, set(state.accounts.roles)),
    }
    for part, (found, expected) in pairs.items():
        if found != expected:
            where = f"after entry {store.applied_index}"
            raise Violation(f"{name} has the {part} {brief(found)} {where}; the model has {brief(expected)}")


def check_stored_history(name: str, member: MemberServer, oracle: Oracle) -> None:
    """Raise Violation unless a member has exactly the model's history. Its last compaction must have finished."""
    store = member.store
    if store.compacted > 0:
        older = [record for _, record in store.backend.scan(rows.REVISION, rows.revision_row(store.compacted, 0))]
        alive = [kv for kv in oracle.model.history[store.compacted].values() if kv.mod_revision < store.compacted]
        if sorted(older) != sorted(kv.SerializeToString() for kv in alive):
            raise Violation(f"{name} has {len(older)} records before its compaction; the model has {len(alive)}")
    first = max(2, store.compacted + 1)
    found = [
        tuple((change.key, change.is_delete, bytes(change.kv)) for change in commit.changes)
        for commit in store.changes(first, store.revision, b"\0", b"\0")
    ]
    if found != oracle.model.changes[first : store.revision + 1]:
        raise Violation(f"{name} has a history from revision {first} on that differs from the model's")
