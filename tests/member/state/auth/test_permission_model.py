"""Every request over every range is allowed exactly if the model allows it, also after users and roles change."""

from random import Random

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.member.state import requests
from dualmode.member.state.auth.authorization import Authorizer
from dualmode.member.state.kv.transaction import parse_transaction
from tests.harness.permission_model import KEYS, RANGES, ModelUser, all_writes, nested, random_permissions, random_reads
from tests.member.auth.calls import make_access, make_call
from tests.member.auth.harness import AuthHarness


def is_allowed(check, *arguments):
    try:
        check(*arguments)
    except errors.PERMISSION_DENIED:
        return False
    return True


@pytest.mark.parametrize("seed", range(3))
def test_a_request_needs_permission_for_every_key_that_it_touches(harness, seed):
    rng, auth = Random(seed), AuthHarness(harness)
    leases = {7: set(rng.sample(KEYS, seed + 1))}
    leases[8] = set(KEYS) - leases[7]
    for lease_id, keys in leases.items():
        auth.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease_id, TTL=100))
        for key in keys:
            auth.apply(requests.PUT, pb.PutRequest(key=key, lease=lease_id))
    auth.enable()
    authorizer, access = Authorizer(auth.accounts, harness.store.leases), make_access(auth)
    for name in "abcdefgh":
        user, call = ModelUser(random_permissions(rng, rng.randint(2, 6))), make_call(name)
        auth.add_user(*user.permissions, role=name, user=name)
        for request in all_writes(leases):
            allowed = is_allowed(authorizer.check, request, auth.as_user(name))
            assert allowed == user.may(request, leases), (user, request)
        for request in (*all_writes(leases), *random_reads(rng)):
            transaction = parse_transaction(nested(request, rng.randint(1, 3), rng))
            assert is_allowed(access.check_txn, call, transaction) == user.may(request, leases), (user, request)
        for lease_id in leases:
            revocation = pb.LeaseRevokeRequest(ID=lease_id)
            assert is_allowed(authorizer.check, revocation, auth.as_user(name)) == user.may(revocation, leases)
            assert is_allowed(access.check_renewal, call, lease_id) == user.may(revocation, leases)
        for bounds in RANGES:
            assert is_allowed(access.check_read, call, *bounds) == user.may_read(*bounds), (user, bounds)


def change_accounts(auth, users, roles, rng):
    """Make a random change in the store and the model: role names by user, and permissions by role and range."""
    user, role = rng.choice("uv"), rng.choice("qrs")
    if user not in users:
        auth.must_change(requests.AUTH_USER_ADD, name=user, options={"no_password": True})
        users[user] = set()
    elif role not in roles:
        auth.must_change(requests.AUTH_ROLE_ADD, name=role)
        roles[role] = {}
    elif rng.random() < 0.07:
        auth.must_change(requests.AUTH_USER_DELETE, name=user)
        del users[user]
    elif rng.random() < 0.07:
        auth.must_change(requests.AUTH_ROLE_DELETE, role=role)
        del roles[role]
        for held in users.values():
            held.discard(role)
    elif role not in users[user]:
        auth.must_change(requests.AUTH_USER_GRANT_ROLE, user=user, role=role)
        users[user].add(role)
    elif rng.random() < 0.15:
        auth.must_change(requests.AUTH_USER_REVOKE_ROLE, name=user, role=role)
        users[user].remove(role)
    elif roles[role] and rng.random() < 0.3:
        key, range_end = rng.choice(list(roles[role]))
        auth.must_change(requests.AUTH_ROLE_REVOKE_PERMISSION, role=role, key=key, range_end=range_end)
        del roles[role][key, range_end]
    else:
        [granted] = random_permissions(rng, 1)
        auth.must_change(requests.AUTH_ROLE_GRANT_PERMISSION, name=role, perm=granted)
        roles[role][granted.key, granted.range_end] = granted


def test_cached_permissions_follow_each_change_and_a_reused_name_inherits_nothing(harness):
    rng, auth, users, roles = Random(0), AuthHarness(harness), {}, {}
    auth.enable()
    access = make_access(auth)
    for _ in range(300):
        change_accounts(auth, users, roles, rng)
        for name in "uv":
            user = ModelUser(one for role in users.get(name, ()) for one in roles[role].values())
            for bounds in RANGES:
                assert access.may_read(name, *bounds) == user.may_read(*bounds), (user, bounds)
