"""The comparison of a member's store, and of the state that it derives from the store, with the reference model.

A wrong cache or row may need several particular requests before a client sees it. These checks see it at once.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from contextlib import closing
from dataclasses import replace
from itertools import pairwise
from typing import Any, Final

import google_crc32c

from dualmode.member.server import MemberServer
from dualmode.member.state.auth.accounts import Accounts
from dualmode.member.state.cluster.membership import Membership
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.digest import UndoRun
from dualmode.storage.mvcc.interval import interval
from dualmode.storage.mvcc.store import Store
from tests.campaigns.differential.accounts import KEYS
from tests.campaigns.sim.reference import accounts as model
from tests.campaigns.sim.reference.calls import brief
from tests.campaigns.sim.reference.keys import Changes, Keys, is_in_range
from tests.campaigns.sim.reference.members import Listed
from tests.campaigns.sim.reference.oracle import Oracle
from tests.campaigns.sim.trace import Violation

#: The ranges for which permissions are compared: each key that one can name, and the keys between and after them.
_PROBED: Final = (*((key, b"") for key in KEYS), *pairwise(sorted(KEYS)), (b"a", b"b"), (b"z", b"\0"))
_PAST_READS: Final = 3


def check_member(name: str, member: MemberServer, oracle: Oracle) -> None:
    """Raise Violation unless a member's store and its state in memory are the model's for its applied index."""
    store, accounts = member.store, member.state.accounts
    check_store(name, store, oracle)
    state, members = oracle.state_at(store.applied_index), oracle.members.since(store.applied_index)[0]
    conf_state, tokens = member.replica.conf_state, member.state.management.tokens
    invalid = [f"{prefix}.{index}" for prefix, index in oracle.logins.items() if prefix not in state.accounts.tokens]
    pairs = {
        "leases": ({one.lease_id for one in member.lessor.by_expiry()}, set(state.leases)),
        "alarms": ({(one.memberID, one.alarm) for one in member.state.alarms.raised()}, state.alarms),
        "authentication": (accounts.is_enabled, state.accounts.is_enabled),
        "auth revision": (accounts.revision, state.accounts.revision),
        "permissions": (_permissions(accounts, state.accounts.users), _modelled_permissions(state.accounts)),
        "invalidated tokens": ([one for one in invalid if tokens.caller_of(one, accounts.revision)], []),
        "members in memory": (listed(member.state.membership.members()), members.listed),
        "voters": (set(conf_state.voters), members.voters),
        "learners": (set(conf_state.learners), members.listed.keys() - members.voters),
    }
    _compare(name, store, pairs)


def check_store(name: str, store: Store, oracle: Oracle) -> None:
    """Raise Violation unless a store has the model's keys, leases, accounts and members for its applied index."""
    state, members = oracle.state_at(store.applied_index), oracle.members.since(store.applied_index)[0]
    accounts, membership = Accounts(store), Membership(store)
    users = {
        user.name.decode(): model.User(None if user.options.no_password else user.password, frozenset(user.roles))
        for user in accounts.users()
    }
    roles = {
        role.name.decode(): tuple((one.key, one.range_end, one.permType) for one in role.keyPermission)
        for role in accounts.roles()
    }
    pairs = {
        "revisions": ((store.revision, store.compacted), (state.revision, state.compacted)),
        "keys": (store.select(b"\0", b"\0", 0), _records(state.keys, b"\0", b"\0")),
        "digest": (store.digest.value, _digest_of(state.keys)),
        "stored leases": ({one.lease_id: one.ttl_seconds for one in store.leases.all()}, state.leases),
        "attached keys": (list(map(store.leases.keys_of, state.leases)), list(map(state.keys_of, state.leases))),
        "stored authentication": (accounts.is_enabled, state.accounts.is_enabled),
        "stored auth revision": (accounts.revision, state.accounts.revision),
        "users": (users, state.accounts.users),
        "roles": (roles, state.accounts.roles),
        "members": (listed(membership.members()), members.listed),
        "removed members": (set(membership.removed), members.removed),
    }
    _compare(name, store, pairs)


def check_history(name: str, store: Store, oracle: Oracle, rng: random.Random) -> None:
    """Raise Violation unless a store has the model's changes since its compaction, and its keys at some revisions."""
    first, changes = max(2, store.compacted), oracle.model.changes
    found: dict[int, Changes] = {
        commit.revision: tuple((change.key, change.is_delete, bytes(change.kv)) for change in commit.changes)
        for commit in store.changes(first, store.revision, b"\0", b"\0")
    }
    for revision in range(first, store.revision + 1):
        kept, expected = found.get(revision, ()), changes[revision]
        if revision == store.compacted:  # A compaction keeps only the last change of each key.
            last = {change[0]: change for change in expected}.values()
            expected = tuple(change for change in expected if change in kept or change in last)
        if kept != expected:
            raise Violation(f"{name} has {brief(kept)} at revision {revision}; the model has {brief(expected)}")
    for _ in range(_PAST_READS):
        revision = rng.choice((max(1, store.compacted), rng.randint(max(1, store.compacted), store.revision)))
        keys = oracle.model.history[revision]
        bounds = rng.choice((b"\0", *keys)), rng.choice((b"\0", b"\0", b"", b"n/20"))
        expected_records = _records(keys, *bounds)
        pairs = {
            f"digest at revision {revision}": (_digest_at(store, revision), _digest_of(keys)),
            f"keys {bounds} at revision {revision}": (store.select(*bounds, revision), expected_records),
            f"count of {bounds} at revision {revision}": (store.count(*bounds, revision), len(expected_records)),
        }
        _compare(name, store, pairs)


def check_compacted(name: str, store: Store, oracle: Oracle) -> None:
    """Raise Violation unless a finished compaction has left exactly the records that were alive at its revision."""
    if store.compacted > 0:
        older = [record for _, record in store.backend.scan(rows.REVISION, rows.revision_row(store.compacted, 0))]
        alive = [kv for kv in oracle.model.history[store.compacted].values() if kv.mod_revision < store.compacted]
        if sorted(older) != sorted(kv.SerializeToString() for kv in alive):
            raise Violation(f"{name} has {len(older)} records before its compaction; the model has {len(alive)}")


def listed(members: Iterable[Any]) -> dict[int, Listed]:
    """Return `peer.member.Member`s in the model's form."""
    return {one.id: Listed(tuple(one.peer_urls), one.is_learner) for one in members}


def _digest_of(keys: Keys) -> int:
    return sum(map(google_crc32c.value, _records(keys, b"\0", b"\0")))


def _digest_at(store: Store, revision: int) -> int:
    with closing(store.view_at(revision)) as view:
        run = UndoRun(view, store.revision, store.digest.value, revision, 1 << 60)
        while not run.step(100):
            pass
    return run.digest.value


def _compare(name: str, store: Store, pairs: dict[str, tuple[Any, Any]]) -> None:
    for part, (found, expected) in pairs.items():
        if found != expected:
            where = f"after entry {store.applied_index}"
            raise Violation(f"{name} has the {part} {brief(found)} {where}; the model has {brief(expected)}")


def _records(keys: Keys, key: bytes, range_end: bytes) -> list[bytes]:
    return [keys[one].SerializeToString() for one in sorted(keys) if is_in_range(one, key, range_end)]


def _permissions(accounts: Accounts, users: Iterable[str]) -> set[tuple[str, int, bytes, bytes]]:
    allowed = set()
    for name in users:
        if (found := accounts.user_permissions(name)) is not None:
            for kind, keys in ((model.READ, found.readable), (model.WRITE, found.writable)):
                allowed |= {(name, kind, *one) for one in _PROBED if found.is_root or keys.covers(*interval(*one))}
    return allowed


def _modelled_permissions(accounts: model.Accounts) -> set[tuple[str, int, bytes, bytes]]:
    may, kinds = replace(accounts, is_enabled=True).may, (model.READ, model.WRITE)
    return {(name, kind, *one) for name in accounts.users for kind in kinds for one in _PROBED if may(name, kind, *one)}
