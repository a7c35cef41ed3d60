"""Authentication on a running member: logins, the permission that each call requires, and restarts.

Includes etcd's CVE-2026-33413 (unguarded methods) and GHSA-xg4h-6gfc-h4m8 (an open-ended watch checked as a single
key).
"""

from __future__ import annotations

import base64
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import bcrypt
import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.api.methods import METHODS, Audience
from dualmode.config.settings import AuthSettings
from dualmode.errors import Code, RpcError
from dualmode.member.auth.method_rules import caller_of, guarded
from dualmode.member.mixed.etcd_members import missing_in
from dualmode.member.server import MemberServer
from dualmode.member.state import requests
from dualmode.peer.member import Member
from dualmode.rpc.calls import Kind, Method
from dualmode.rpc.local_calls import LOCAL, LocalCall
from dualmode.rpc.metadata import CallMetadata
from dualmode.runtime import log
from dualmode.runtime.log_limiter import LINES_PER_PERIOD
from tests.member.auth.client import FAST_BCRYPT, Client, set_up_users
from tests.member.auth.harness import READ, READWRITE, WRITE, password_hash, permission
from tests.member.harness import running_member
from tests.member.watch.fakes import FakeStream

DENIED = errors.PERMISSION_DENIED


@pytest.fixture
async def root(tmp_path: Path) -> AsyncIterator[Client]:
    async with running_member(tmp_path, auth=FAST_BCRYPT) as member:
        yield await set_up_users(Client(member))


# --- Logging in --------------------------------------------------------------------------------------------------


async def test_a_login_returns_a_simple_token_with_the_users_permissions(root: Client) -> None:
    """A simple token ends with the index before its login's log entry. alice may only read r1 and only write w1."""
    assert re.fullmatch(r"[a-zA-Z]{16}\.[0-9]+", root.token or "")
    assert root.token is not None
    assert int(root.token.split(".")[1]) == root.member.opened.store.applied_index - 1
    alice = await root.with_token(None).log_in("alice", "wonder")
    assert (await alice("KV.Range", key=b"r1")).kvs[0].value == b"old"
    assert await alice.error("KV.Range", key=b"w1") == DENIED
    await alice("KV.Put", key=b"w1", value=b"new")
    assert await alice.error("KV.Put", key=b"r1") == DENIED


@pytest.mark.parametrize(
    ("stored_name", "name", "password"),
    [("l\U0010fffc", b"l\xfc", b"p"), ("l", b"l", b"gr\xfcn"), ("l", b"l", "\U0010fffc".encode() + b"\xff" * 68)],
)
async def test_a_name_or_password_from_etcd_need_not_be_utf8(root, stored_name, name, password):
    async def log_in(password):
        call = LocalCall(CallMetadata(()))
        (method,) = [one for one in root.member.methods() if one.name == "Authenticate"]
        method.handler(call, b"\x0a%c%b\x12%c%b" % (len(name), name, len(password), password))
        return pb.AuthenticateResponse.FromString(await call.result()).token

    hashed = base64.b64encode(bcrypt.hashpw(password, bcrypt.gensalt(4))).decode()
    await root("Auth.UserAdd", name=stored_name, password="first")
    await root("Auth.UserChangePassword", name=stored_name, hashedPassword=hashed)
    await root("Auth.UserGrantRole", user=stored_name, role="reader")
    assert (await root.with_token(await log_in(password))("KV.Range", key=b"r1")).count == 1
    with pytest.raises(RpcError) as raised:
        await log_in(password[:-1] + b"\xfe")
    assert raised.value == errors.AUTH_FAILED


async def test_failed_logins_are_logged_briefly_and_at_a_limited_rate(
    root: Client, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    log.configure()
    monkeypatch.setattr("dualmode.member.auth.service._log", log.get("auth"))
    for number in range(3 * LINES_PER_PERIOD):
        assert await root.error("Auth.Authenticate", name=f"{number}" + "x" * 100_000) == errors.AUTH_FAILED
    lines = [line for line in capsys.readouterr().err.splitlines() if "invalid authentication" in line]
    assert len(lines) == LINES_PER_PERIOD
    assert max(map(len, lines)) < 3000


async def test_a_cached_range_response_requires_read_permission(root: Client) -> None:
    """root's repeated reads fill the range cache. alice may read [r, s) but not [w, x)."""
    alice = await root.with_token(None).log_in("alice", "wonder")
    for low, high in ((b"r", b"s"), (b"w", b"x")):
        for _ in range(3):
            assert (await root("KV.Range", key=low, range_end=high)).count == 1
    assert (await alice("KV.Range", key=b"r", range_end=b"s")).count == 1
    assert await alice.error("KV.Range", key=b"w", range_end=b"x") == DENIED
    assert await root.with_token(None).error("KV.Range", key=b"r", range_end=b"s") == errors.USER_EMPTY
    await root("Auth.RoleRevokePermission", role="reader", key=b"r", range_end=b"s")
    assert await alice.error("KV.Range", key=b"r", range_end=b"s") is not None


@pytest.mark.parametrize(
    ("name", "password", "expected"),
    [
        ("alice", "wonde", errors.AUTH_FAILED),
        ("alice", "", errors.AUTH_FAILED),
        ("eve", "wonder", errors.AUTH_FAILED),
        ("", "", errors.AUTH_FAILED),
        ("cert", "x", errors.NO_PASSWORD_USER),
    ],
)
async def test_invalid_logins_fail(root: Client, name: str, password: str, expected: RpcError) -> None:
    await root("Auth.UserAdd", name="cert", options=authpb.UserAddOptions(no_password=True))
    assert await root.with_token(None).error("Auth.Authenticate", name=name, password=password) == expected


async def test_login_fails_while_authentication_is_disabled(root: Client) -> None:
    await root("Auth.AuthDisable")
    assert await root.error("Auth.Authenticate", name="root", password="secret") == errors.AUTH_NOT_ENABLED
    assert await root.with_token("no token at all").error("KV.Put", key=b"x") is None


async def test_a_login_is_rechecked_if_the_password_changes_during_verification(root: Client) -> None:
    """bcrypt is slow, so root can change the password during a login, which must then use the new one."""
    service = root.member.services.auth
    matches = service._passwords.matches
    checked = []

    async def change_password_during_check(password: str, hashed: bytes, client: str, user: str) -> bool:
        checked.append(hashed)
        is_correct = await matches(password, hashed)
        if len(checked) == 1:
            await root("Auth.UserChangePassword", name="alice", password="land")
        return is_correct

    service._passwords.matches = change_password_during_check  # type: ignore[method-assign]
    assert await root.with_token(None).error("Auth.Authenticate", name="alice", password="wonder") == errors.AUTH_FAILED
    assert len(checked) == 2


def logged_since(member: MemberServer, index: int) -> list[bytes]:
    """Return the data of the log entries after `index`."""
    storage = member.opened.raft_storage
    return [bytes(entry.data) for entry in storage.entries(index + 1, storage.last_index() + 1)]


@pytest.mark.parametrize("cluster_version", [None, "3.0.0", "3.6.0"])
async def test_the_log_contains_no_plaintext_passwords(root: Client, cluster_version: str | None) -> None:
    """This also holds before a new cluster's version is decided, and while a member's version is unknown."""
    membership = root.member.state.membership
    for other in (1, 2):
        membership._members[other] = Member(other, (f"http://127.0.0.1:{other}",))
    membership.cluster_version = cluster_version
    before = root.member.store.applied_index
    await root("Auth.UserAdd", name="bob", password="plaintext")
    await root("Auth.UserAdd", name="bill", password="plaintext", options=authpb.UserAddOptions(no_password=True))
    await root("Auth.UserAdd", name="ben", password="plaintext", hashedPassword="plaintext")
    await root("Auth.UserChangePassword", name="bob", password="plaintext")
    await root.log_in("bob", "plaintext")
    logged = logged_since(root.member, before)
    assert len(logged) == 5
    assert b"plaintext" not in b"".join(logged)
    assert bcrypt.checkpw(b"plaintext", root.member.state.accounts.user("ben").password)


async def test_the_plaintext_password_is_proposed_for_members_before_3_5(root: Client) -> None:
    """etcd 3.4 ignores `hashedPassword`, so the log entry carries the password in both forms."""
    before = root.member.store.applied_index
    root.member.state.membership.cluster_version = "3.4.0"
    await root("Auth.UserAdd", name="bob", password="plaintext")
    await root("Auth.UserChangePassword", name="bob", password="other")
    proposed = [requests.decode(data).request for data in logged_since(root.member, before)]
    assert [request.password for request in proposed] == ["plaintext", "other"]
    assert all(request.hashedPassword for request in proposed)
    # A member that sees both fields uses the hash, which is the same on all members.
    hashed = root.member.state.accounts.user("bob").password
    assert base64.b64decode(proposed[1].hashedPassword) == hashed
    assert bcrypt.checkpw(b"other", hashed)


async def test_the_plaintext_password_is_proposed_for_an_old_member_that_the_cluster_version_does_not_show(
    root: Client,
) -> None:
    """`has_old_members` reports a member older than etcd 3.5, which cannot use a hashed password."""

    async def has_old_members() -> bool:
        return True

    root.member.services.auth.has_old_members = has_old_members
    before = root.member.store.applied_index
    await root("Auth.UserAdd", name="bob", password="plaintext")
    (proposed,) = (requests.decode(data).request for data in logged_since(root.member, before))
    assert proposed.password == "plaintext"


async def test_an_overlong_password_is_rejected(root: Client) -> None:
    for name in ("Auth.UserAdd", "Auth.UserChangePassword"):
        assert await root.error(name, name="alice", password="x" * 73) == errors.PASSWORD_TOO_LONG


@pytest.mark.parametrize("password", ["", "\0", "\0" * 72 + "x"])
async def test_no_login_has_an_empty_password(root: Client, password: str) -> None:
    """To bcrypt, zero bytes are the same as no password. A user that has an empty one can be given a real one."""
    await root("Auth.UserAdd", name="bob", password="")
    await root("Auth.UserChangePassword", name="alice", password="")
    for name in ("bob", "alice"):
        assert await root.error("Auth.Authenticate", name=name, password=password) == errors.AUTH_FAILED
    await root("Auth.UserChangePassword", name="bob", password=" ")
    assert (await root.log_in("bob", " ")).token


@pytest.mark.parametrize("fields", [{"password": "new"}, {"hashedPassword": password_hash("new")}])
async def test_a_password_that_would_be_discarded_is_refused_with_a_remedy(root: Client, fields: Any) -> None:
    await root("Auth.UserAdd", name="certified", options={"no_password": True})
    error = await root.error("Auth.UserChangePassword", name="certified", **fields)
    assert error is not None
    assert (error.code, "user add" in error.message) == (Code.FAILED_PRECONDITION, True)


async def test_unauthorized_password_requests_do_not_run_bcrypt(root: Client) -> None:
    alice = await root.log_in("alice", "wonder")

    async def fail_if_called(password: str) -> bytes:
        raise AssertionError

    root.member.services.auth._passwords.hash = fail_if_called  # type: ignore[method-assign]
    for name in ("Auth.UserAdd", "Auth.UserChangePassword"):
        assert await root.with_token(None).error(name, name="bob", password="x") == errors.USER_EMPTY
        assert await alice.error(name, name="bob", password="x") == DENIED


@pytest.mark.slow
async def test_a_restart_keeps_users_and_invalidates_simple_tokens(tmp_path: Path) -> None:
    async with running_member(tmp_path, auth=FAST_BCRYPT) as member:
        root = await set_up_users(Client(member))
        revision = (await root("Auth.AuthStatus")).authRevision
    async with running_member(tmp_path, auth=FAST_BCRYPT) as member:
        client = Client(member)
        status = await client("Auth.AuthStatus")
        assert (status.enabled, status.authRevision) == (True, revision)
        assert await client.with_token(root.token).error("KV.Range", key=b"r1") == errors.INVALID_AUTH_TOKEN
        root = await client.log_in("root", "secret")
        assert list((await root("Auth.UserGet", name="alice")).roles) == ["reader"]


async def test_a_jwt_needs_no_log_entry_and_is_invalidated_by_auth_changes(tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(b"s" * 32)
    options = AuthSettings(f"jwt,sign-method=HS256,priv-key={tmp_path}/secret", bcrypt_cost=4)
    async with running_member(tmp_path, auth=options) as member:
        root = await set_up_users(Client(member))
        applied = member.opened.store.applied_index
        alice = await root.log_in("alice", "wonder")
        assert (alice.token or "").count(".") == 2
        assert member.opened.store.applied_index == applied, "a JWT login writes no log entry"
        assert (await alice("KV.Range", key=b"r1")).kvs
        await root("Lease.LeaseGrant", ID=7, TTL=100)
        await root("KV.Put", key=b"r1", lease=7)
        await root("Auth.RoleAdd", name="another")
        for name, fields in (("KV.Range", {"key": b"r1"}), ("KV.Put", {"key": b"w1"}), ("Lease.LeaseLeases", {})):
            assert await alice.error(name, **fields) == errors.AUTH_OLD_REVISION
        assert await root.error("KV.Put", key=b"w1") == errors.AUTH_OLD_REVISION
    async with running_member(tmp_path, auth=options) as member:
        assert await Client(member, root.token).error("KV.Range", key=b"r1") == errors.AUTH_OLD_REVISION


async def test_a_jwt_administers_until_its_users_password_changes(tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(b"s" * 32)
    options = AuthSettings(f"jwt,sign-method=HS256,priv-key={tmp_path}/secret", bcrypt_cost=4)
    async with running_member(tmp_path, auth=options) as member:
        root = await set_up_users(Client(member))
        await root("Auth.UserChangePassword", name="alice", password="other")
        await root("Auth.RoleAdd", name="another")
        await root("Auth.UserChangePassword", name="root", password="new")
        for name, fields in (
            ("Auth.UserChangePassword", {"name": "root", "password": "stolen"}),
            ("Auth.AuthDisable", {}),
            ("Auth.UserList", {}),
            ("Maintenance.Defragment", {}),
        ):
            assert await root.error(name, **fields) == errors.AUTH_OLD_REVISION
        assert (await (await Client(member).log_in("root", "new"))("Auth.UserList")).users


# --- Queries -----------------------------------------------------------------------------------------------------


async def test_users_and_roles_are_listed(root: Client) -> None:
    """The fixture has put 4 keys and created root and alice, whose role "reader" has permissions on b, r and w."""
    await root("Auth.RoleAdd", name="root")
    assert list((await root("Auth.UserList")).users) == ["alice", "root"]
    assert list((await root("Auth.RoleList")).roles) == ["reader", "root"]
    assert list((await root("Auth.UserGet", name="root")).roles) == ["root"]
    permissions = (await root("Auth.RoleGet", role="reader")).perm
    assert [granted_permission.key for granted_permission in permissions] == [b"b", b"r", b"w"]
    everything = authpb.Permission(permType=READWRITE, range_end=b"\0")
    assert list((await root("Auth.RoleGet", role="root")).perm) == [everything]
    assert await root.error("Auth.UserGet", name="eve") == errors.USER_NOT_FOUND
    assert await root.error("Auth.RoleGet", role="none") == errors.ROLE_NOT_FOUND
    header = (await root("Auth.UserList")).header
    assert (header.revision, header.member_id) == (5, root.member.opened.member_id)


async def test_users_can_query_only_their_own_account_and_roles(root: Client) -> None:
    alice = await root.log_in("alice", "wonder")
    assert list((await alice("Auth.UserGet", name="alice")).roles) == ["reader"]
    assert len((await alice("Auth.RoleGet", role="reader")).perm) == 3
    for name, fields in (
        ("Auth.UserGet", {"name": "root"}),
        ("Auth.RoleGet", {"role": "root"}),
        ("Auth.UserList", {}),
        ("Auth.RoleList", {}),
    ):
        assert await alice.error(name, **fields) == DENIED
        assert await root.with_token(None).error(name, **fields) == errors.USER_EMPTY


async def test_a_grant_without_a_permission_never_reaches_the_log(root: Client) -> None:
    applied = root.member.opened.store.applied_index
    assert await root.error("Auth.RoleGrantPermission", name="reader") == errors.PERMISSION_NOT_GIVEN
    assert root.member.opened.store.applied_index == applied


@pytest.mark.parametrize("method", ["Auth.UserAdd", "Auth.RoleAdd"])
async def test_a_name_too_long_for_etcd_is_rejected(root: Client, method: str) -> None:
    """The limit is 32,768 bytes, and each of these characters takes two."""
    applied = root.member.store.applied_index
    assert await root.error(method, name="\u00fc" * 16_384 + "n") == errors.REQUEST_TOO_LARGE
    assert root.member.store.applied_index == applied
    await root(method, name="\u00fc" * 16_384)


async def test_unknown_fields_never_reach_the_log(root: Client) -> None:
    """Some etcd releases would store them with the user and others would not."""
    before = root.member.store.applied_index
    options = authpb.UserAddOptions.FromString(b"\x8a\x01\x07unknown")
    await root("Auth.UserAdd", name="bob", password="pw", options=options)
    await root("Auth.UserAdd", name="bill", options=authpb.UserAddOptions.FromString(b"\x08\x01\x8a\x01\x07unknown"))
    logged = logged_since(root.member, before)
    assert len(logged) == 2
    assert b"unknown" not in b"".join(logged)


# --- Every method ------------------------------------------------------------------------------------------------

PUBLIC_METHODS = {"Auth.Authenticate", "Auth.AuthStatus", "Restore.Outcome"}


async def check_protected_methods(client: Client, check: Callable[[Method], Awaitable[None]]) -> None:
    """Run `check` on every method that requires authentication."""
    for name, method in client._methods.items():
        if name not in PUBLIC_METHODS:
            await check(method)


#: Requests that pass validation.
VALID_REQUESTS: dict[str, dict[str, Any]] = {
    "Range": {"key": b"s1"},
    "RangeStream": {"key": b"s1"},
    "Put": {"key": b"s1"},
    "DeleteRange": {"key": b"s1"},
    "RoleGrantPermission": {"name": "reader", "perm": permission(READ, b"s1")},
    "LeaseKeepAlive": {"ID": 7},
    "Watch": {"create_request": pb.WatchCreateRequest(key=b"s1")},
    "Txn": {"compare": [pb.Compare(key=b"s1")]},
    "Alarm": {"action": 1, "alarm": 1},
    "Downgrade": {"version": "3.5.0"},
    "UserGet": {"name": "root"},
    "RoleGet": {"role": "root"},
    "LeaseGrant": {"TTL": 5},
    "Unlock": {"key": b"s1"},
}


async def outcome_of(client: Client, method: Method) -> Any:
    """Return the error of a call of any kind, the cancel reason of a watch, or None."""
    message = method.request(**VALID_REQUESTS.get(method.name, {})).SerializeToString()
    handler: Any = method.handler
    if method.has_unary_handler:
        call = LocalCall(client.metadata())
        try:
            with trio.fail_after(20):
                handler(call, message)
                await call.result()
        except RpcError as error:
            return error
        return None
    return await stream_outcome(client, method, message)


class OneMessageStream(FakeStream):
    """The stream of a client that has sent one message."""

    def __init__(self, metadata: CallMetadata, message: bytes) -> None:
        super().__init__()
        self.metadata = metadata
        self.peer = LOCAL
        self._waiting = [message]

    async def receive(self) -> bytes | None:
        await trio.lowlevel.checkpoint()
        return self._waiting.pop() if self._waiting else None


async def stream_outcome(client: Client, method: Method, message: bytes) -> Any:
    """Send one message on a stream, and return the call's error, a watch's cancel reason, or None."""
    stream = OneMessageStream(client.metadata(), message)
    handler: Any = method.handler
    outcome: list[RpcError] = []

    async def serve() -> None:
        try:
            await handler(stream)
        except RpcError as error:
            outcome.append(error)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    if outcome:
        return outcome[0]
    responses = [method.response.FromString(message) for message in stream.sent]
    reasons = [response.cancel_reason for response in responses if getattr(response, "canceled", False)]
    return reasons[0] if reasons else None


async def test_methods_reject_unauthenticated_callers(root: Client) -> None:
    """CVE-2026-33413. This also covers methods that are added later."""
    anonymous = root.with_token(None)
    before = root.member.opened.store.applied_index

    async def check(method: Method) -> None:
        outcome = await outcome_of(anonymous, method)
        if method.service.startswith("v3"):
            assert isinstance(outcome, RpcError), method.path
            assert outcome.code is Code.UNKNOWN  # as etcd does for these two services
            assert outcome.message in (errors.USER_EMPTY.message, '"leader" field must be provided'), method.path
        else:
            assert outcome in (errors.USER_EMPTY, str(errors.USER_EMPTY)), method.path

    await check_protected_methods(anonymous, check)
    assert root.member.opened.store.applied_index == before, "rejected calls write no log entry"


async def test_methods_reject_an_invalid_token(root: Client) -> None:
    client = root.with_token("x" * 16 + ".1")

    async def check(method: Method) -> None:
        outcome = await outcome_of(client, method)
        if method.service.startswith("v3"):
            assert isinstance(outcome, RpcError)
        else:
            assert outcome in (errors.INVALID_AUTH_TOKEN, str(errors.INVALID_AUTH_TOKEN)), method.path

    await check_protected_methods(client, check)


#: The methods that alice may call, apart from those on keys.
NON_ROOT_METHODS = {
    "PrefixUsage",
    "MemberList",
    "Status",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseKeepAlive",
    "LeaseTimeToLive",
    "LeaseLeases",
}


async def test_non_root_users_can_call_only_permitted_methods(root: Client) -> None:
    """Methods outside NON_ROOT_METHODS are denied: they require root, or use a key that alice may not access."""
    alice = await root.log_in("alice", "wonder")

    async def check(method: Method) -> None:
        if method.service.startswith("v3"):
            return
        outcome = await outcome_of(alice, method)
        if method.name in NON_ROOT_METHODS:
            assert outcome in (None, errors.LEASE_NOT_FOUND), method.path
        else:
            assert outcome in (DENIED, str(DENIED)), method.path

    await check_protected_methods(alice, check)
    assert await alice.error("Maintenance.Alarm", action=0) is None  # GET: any user may list alarms


async def test_every_method_has_an_explicit_access_rule_and_compact_requires_root(root: Client) -> None:
    """METHODS is the table of who may call each method, and `caller_of` looks a method up in it."""
    assert {f"{method.service}/{method.name}" for method in root._methods.values()} <= set(METHODS)
    root_only = {name for name, method in root._methods.items() if caller_of(method) is Audience.ROOT}
    assert "KV.Compact" in root_only
    assert {name for name in root._methods if name.startswith("KV.")} - root_only <= {
        "KV.Range",
        "KV.Put",
        "KV.DeleteRange",
        "KV.Txn",
        "KV.RangeStream",
    }


def test_a_method_without_an_access_rule_requires_root() -> None:
    method = Method("etcdserverpb.Maintenance", "New", Kind.UNARY, None, None, lambda call, message: None)
    assert caller_of(method) is Audience.ROOT


async def test_kv_methods_other_than_compact_skip_the_access_wrapper(root: Client) -> None:
    """Their handlers check permissions themselves, so `guarded` must not add a check to the hot path."""
    kv = root.member.services.kv
    for method in kv.methods():
        is_wrapped = guarded(method, root.member.access).handler != method.handler
        assert is_wrapped is (method.name == "Compact")


# --- Watches -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "range_end", "is_allowed"),
    [
        (b"r1", b"", True),
        (b"r", b"s", True),
        (b"b1", b"b2", True),
        (b"r", b"\0", False),  # GHSA-xg4h-6gfc-h4m8
        (b"r1", b"\0", False),
        (b"", b"\0", False),
        (b"\0", b"\0", False),
        (b"", b"", False),
        (b"w1", b"", False),
        (b"r", b"t", False),
        (b"q", b"s", False),
        (b"s1", b"", False),
    ],
)
async def test_watches_require_read_permission(root: Client, key: bytes, range_end: bytes, is_allowed: bool) -> None:
    """alice may read [r, s) and [b, c). A watch is allowed only if its whole range is readable."""
    alice = await root.log_in("alice", "wonder")
    method = alice._methods["Watch.Watch"]
    message = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, range_end=range_end)).SerializeToString()
    outcome = await stream_outcome(alice, method, message)
    assert outcome == (
        None if is_allowed else "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    )


# --- Leases ------------------------------------------------------------------------------------------------------


async def test_lease_responses_are_filtered_by_read_permission(root: Client) -> None:
    """alice may read r1 (lease 8), write w1 (lease 9), and do neither with s1 (lease 7)."""
    for lease_id, key in ((7, b"s1"), (8, b"r1"), (9, b"w1")):
        await root("Lease.LeaseGrant", ID=lease_id, TTL=100)
        await root("KV.Put", key=key, lease=lease_id)
    await root("Lease.LeaseGrant", ID=10, TTL=100)
    alice = await root.log_in("alice", "wonder")
    assert {lease.ID for lease in (await alice("Lease.LeaseLeases")).leases} == {8, 10}
    assert {lease.ID for lease in (await root("Lease.LeaseLeases")).leases} == {7, 8, 9, 10}
    assert (await alice("Lease.LeaseTimeToLive", ID=7)).grantedTTL == 100
    assert await alice.error("Lease.LeaseTimeToLive", ID=7, keys=True) == DENIED
    assert list((await alice("Lease.LeaseTimeToLive", ID=8, keys=True)).keys) == [b"r1"]
    assert await alice.error("Lease.LeaseRevoke", ID=7) == DENIED
    assert await alice.error("Lease.LeaseRevoke", ID=8) == DENIED
    assert await alice.error("Lease.LeaseRevoke", ID=9) is None


@pytest.mark.slow
async def test_an_expired_lease_is_revoked_while_authentication_is_enabled(root: Client) -> None:
    """The member proposes the revocation as root, even if users have changed since the grant."""
    await root("Lease.LeaseGrant", ID=7, TTL=2)
    await root("KV.Put", key=b"s1", lease=7)
    await root("Auth.RoleAdd", name="another")
    with trio.fail_after(20):
        while (await root("KV.Range", key=b"s1")).kvs:  # noqa: ASYNC110  # expiry sets no event
            await trio.sleep(0.1)


# --- Elections and locks -----------------------------------------------------------------------------------------


async def test_a_lock_uses_the_permissions_of_its_caller(root: Client) -> None:
    """alice may read and write keys that begin with "b", and has no access to those that begin with "s"."""
    alice = await root.log_in("alice", "wonder")
    response = await alice("Lock.Lock", name=b"b/lock")
    assert response.key.startswith(b"b/lock/")
    error = await alice.error("Lock.Lock", name=b"s/lock")
    assert error == RpcError(Code.UNKNOWN, DENIED.message)


@pytest.mark.parametrize(("before", "after"), [(READWRITE, READ), (READWRITE, WRITE), (WRITE, READ)])
async def test_a_grant_that_would_leave_the_old_permission_in_force_is_refused(tmp_path, before, after):
    async with running_member(tmp_path) as member:
        client = Client(member)

        async def grant(kind, range_end):
            perm = authpb.Permission(permType=kind, key=b"a", range_end=range_end)
            await client("Auth.RoleGrantPermission", name="app", perm=perm)

        await client("Auth.RoleAdd", name="app")
        for range_end in (b"", b"b", b"b"):
            await grant(before, range_end)
        await grant(after, b"")  # The first permission of a key is replaced.
        with pytest.raises(RpcError, match="role revoke-permission") as refused:
            await grant(after, b"b")
        assert refused.value.code is Code.FAILED_PRECONDITION
        await grant(READWRITE, b"b")
        await client("Auth.RoleRevokePermission", role="app", key=b"a", range_end=b"b")
        await grant(after, b"b")
        assert [one.permType for one in (await client("Auth.RoleGet", role="app")).perm] == [after, after]


async def test_a_grant_that_etcd_could_apply_to_another_permission_is_refused_only_beside_etcd(tmp_path):
    """Go's sort can swap the two permissions for "a" in a role of this size, and etcd replaces only the first."""
    async with running_member(tmp_path) as member:
        client = Client(member)
        await client("Auth.RoleAdd", name="app")
        for key, range_end in ((b"a", b""), (b"a", b"b"), *((b"c%d" % number, b"") for number in range(5))):
            perm = authpb.Permission(permType=READWRITE, key=key, range_end=range_end)
            await client("Auth.RoleGrantPermission", name="app", perm=perm)
        narrower = authpb.Permission(permType=READ, key=b"a")
        member.state.missing_checks.checks = missing_in("3.5.30")
        with pytest.raises(RpcError, match="role revoke-permission"):
            await client("Auth.RoleGrantPermission", name="app", perm=narrower)
        await member.etcd_members.check()  # It finds that no etcd is left.
        await client("Auth.RoleGrantPermission", name="app", perm=narrower)
        assert (await client("Auth.RoleGet", role="app")).perm[0] == narrower
