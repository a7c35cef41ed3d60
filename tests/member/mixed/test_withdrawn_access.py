"""Beside etcd, no write is proposed that needs access which a grant may have withdrawn on etcd members only."""

from __future__ import annotations

from itertools import product
from types import SimpleNamespace

import pytest

from dualmode import errors
from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.mixed.etcd_members import EtcdMembers
from dualmode.member.mixed.withdrawn_access import certain_permissions
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.auth.user_permissions import READ, READWRITE, WRITE
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.rpc.metadata import CallMetadata
from tests.member.auth.harness import password_hash
from tests.member.harness import running_member, submit
from tests.rpc.calling import call_unary

ALLOWED = {READ: {"read"}, WRITE: {"write"}, READWRITE: {"read", "write"}}


def granted(rows, kind, end):
    """Return the rows (kind, range end) for one key after a grant."""
    return ((kind, end), *rows[1:]) if rows and rows[0][1] == end else (*rows, (kind, end))


def access(rows):
    return {(end, action) for kind, end in rows for action in ALLOWED[kind]}


def test_the_certain_access_is_there_in_any_order_that_etcd_may_have():
    for grants in product(product(ALLOWED, (b"", b"n")), repeat=4):
        own, possible = (), {()}
        for kind, end in grants:
            own = granted(own, kind, end)
            rotated = {rows[at:] + rows[:at] for rows in possible for at in range(len(rows) + 1)}
            possible = {granted(rows, kind, end) for rows in rotated}
        role = authpb.Role(keyPermission=[{"permType": kind, "key": b"m", "range_end": end} for kind, end in own])
        permissions, doubtful = certain_permissions(role)
        certain = access((one.permType, one.range_end) for one in permissions)
        assert all(certain <= access(rows) for rows in possible), grants
        assert bool(doubtful) == (certain != access(own)), grants


def grant(kind, key, end=b""):
    return pb.AuthRoleGrantPermissionRequest(name="app", perm={"permType": kind, "key": key, "range_end": end})


@pytest.fixture
async def member(tmp_path, monkeypatch):
    """A member beside etcd, whose user anna may write m, the range from m to n, and z."""
    monkeypatch.setattr(EtcdMembers, "has_etcd_peers", True)
    async with running_member(tmp_path) as member:
        for request in (
            pb.AuthRoleAddRequest(name="app"),
            *(pb.AuthUserAddRequest(name=name, hashedPassword=password_hash("pw")) for name in ("root", "anna")),
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthUserGrantRoleRequest(user="anna", role="app"),
            *(grant(READWRITE, *bounds) for bounds in ([b"m"], [b"m", b"n"], [b"z"])),
            pb.LeaseGrantRequest(ID=7, TTL=900),
            pb.PutRequest(key=b"mine", lease=7),
            pb.AuthEnableRequest(),
        ):
            await submit(member, request)
        yield member


def propose(member, request, caller):
    member.replica.pending.propose(request.SerializeToString(), request, reply := AwaitableReply(), caller)
    return reply


async def as_root(member, request):
    """Apply a change without this member's checks, as if an etcd member had proposed it."""
    await propose(member, request, Caller("root", member.state.accounts.revision)).result()


async def as_anna(member, method, request):
    login = pb.AuthenticateRequest(name="anna", password="pw").SerializeToString()
    token = pb.AuthenticateResponse.FromString(await call_unary(member.services.auth.authenticate, login)).token
    metadata = CallMetadata(((b"token", token.encode()),))
    index = member.store.applied_index
    try:
        await call_unary(method, request.SerializeToString(), metadata)
    except RpcError:
        assert member.store.applied_index == index, "the refused request has reached the log"
        raise


async def test_only_the_writes_that_depend_on_the_grant_are_refused_until_it_is_repeated(member):
    kv, put = member.services.kv, pb.PutRequest(key=b"mine")
    await as_anna(member, kv.put, pb.PutRequest(key=b"more"))
    await as_root(member, grant(READ, b"m", b"n"))
    for method, request in (
        (kv.put, put),
        (kv.txn, pb.TxnRequest(success=[{"request_put": put}])),
        (kv.delete_range, pb.DeleteRangeRequest(key=b"mine")),
        (member.services.lease.revoke, pb.LeaseRevokeRequest(ID=7)),
    ):
        with pytest.raises(RpcError, match=r"'m' in the role app.*revoke-permission"):
            await as_anna(member, method, request)
    for key in (b"m", b"z"):
        await as_anna(member, kv.put, pb.PutRequest(key=key))
    await as_anna(member, kv.range, pb.RangeRequest(key=b"mine"))
    with pytest.raises(RpcError, match=errors.PERMISSION_DENIED.message):
        await as_anna(member, kv.put, pb.PutRequest(key=b"other"))
    await as_root(member, pb.AuthRoleRevokePermissionRequest(role="app", key=b"m", range_end=b"n"))
    await as_root(member, grant(READWRITE, b"m", b"n"))
    await as_anna(member, kv.put, put)


async def test_a_later_grant_that_gives_the_access_back_holds_on_all_members(member):
    for kind in (READ, READWRITE):
        await as_root(member, grant(kind, b"m", b"n"))
    await as_anna(member, member.services.kv.put, pb.PutRequest(key=b"mine"))


async def test_without_etcd_the_role_applies_as_it_is(member, monkeypatch):
    await as_root(member, grant(READ, b"m", b"n"))
    monkeypatch.setattr(EtcdMembers, "has_etcd_peers", False)
    await as_anna(member, member.services.kv.put, pb.PutRequest(key=b"mine"))


async def test_a_token_from_after_a_grant_that_is_not_applied_yet_waits_for_it(member, monkeypatch):
    waiting, put, reply = [], pb.PutRequest(key=b"mine"), AwaitableReply()
    caller = Caller("anna", member.state.accounts.revision + 1)
    monkeypatch.setattr(
        member.calls.prechecks, "_pending", SimpleNamespace(when_readable=lambda *one: waiting.append(one))
    )
    member.calls.prechecks.propose(put.SerializeToString(), put, reply, caller)
    await as_root(member, grant(READ, b"m", b"n"))
    [(resume, _)] = waiting
    with pytest.raises(RpcError, match="might drop this write"):
        resume()
