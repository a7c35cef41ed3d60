"""Watches end when their user loses the permission to read them, and only then."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code
from dualmode.member.watch.revocation import REGRANT_SECONDS, WatchRevoker
from tests.harness.waiting import until
from tests.member.auth.client import FAST_BCRYPT, Client, set_up_users
from tests.member.auth.harness import READ, permission
from tests.member.harness import running_member
from tests.member.watch.fakes import FakeStream, WatchHarness


def watch(client: Client, *keys: bytes) -> FakeStream:
    """Watch `keys` on a new stream, with the IDs 0, 1 and so on."""
    hub, transport = client.member.watch_hub, FakeStream()
    transport.metadata = client.metadata()
    stream = hub.open_stream(transport)
    for key in keys:
        hub.create(stream, pb.WatchCreateRequest(key=key), trio.current_time())
    assert len(transport.take_responses()) == len(keys)
    return transport


def cancelled(stream: FakeStream) -> list[int]:
    responses = stream.take_responses()
    assert all(response.canceled and "permission denied" in response.cancel_reason for response in responses)
    return [response.watch_id for response in responses]


async def test_a_change_of_one_role_cancels_only_the_watches_that_have_lost_their_permission(tmp_path):
    async with running_member(tmp_path, auth=FAST_BCRYPT) as member:
        root = await set_up_users(Client(member))
        alice, keys = await root.log_in("alice", "wonder"), [b"r", b"b"] * 50
        of_root, of_alice = ([watch(user, *keys) for _ in range(50)] for user in (root, alice))
        await root("Auth.RoleGrantPermission", name="reader", perm=permission(READ, b"more"))
        await root("Auth.RoleRevokePermission", role="reader", key=b"r", range_end=b"s")
        # A check that began before the revocation cancels only the later watches, and the next check the others.
        await until(lambda: member.watch_hub.watchers <= 7_500)
        assert [sorted(cancelled(stream)) for stream in of_alice] == [list(range(0, 100, 2))] * 50
        assert member.watch_hub.watchers == 7_500

        await root("Auth.UserDelete", name="alice")
        await until(lambda: member.watch_hub.watchers <= 5_000)
        assert not any(stream.sent for stream in of_root)


@pytest.mark.parametrize(("certified", "is_ended"), [("", True), ("no user", True), ("alice", False)])
async def test_enabling_authentication_makes_a_client_reconnect_unless_its_certificate_suffices(certified, is_ended):
    """A client with a password has no token until then. It resumes after UNAVAILABLE, but not after a cancellation."""
    permissions: Any = SimpleNamespace(
        enabled_revision=0,
        name_of=lambda call: "",
        password_of=lambda user: "",
        may_read=lambda user, key, end: user == "alice",
    )
    watches = WatchHarness()
    revoker = WatchRevoker(watches.hub, permissions)
    (transport, stream), (idle, _) = watches.open(), watches.open()
    for key in (b"a", b"b"):
        watches.create(stream, key=key)
    transport.take_responses()
    permissions.enabled_revision, permissions.name_of = 5, lambda call: certified
    await revoker.check()
    assert (transport.error and transport.error.code) is (Code.UNAVAILABLE if is_ended else None)
    assert (transport.sent, idle.error, watches.hub.watchers) == ([], None, 0 if is_ended else 2)


async def test_a_watch_is_checked_once_per_change_even_if_it_began_after_that():
    """A lock is authorized before it watches, so the change can come in between."""
    checked = []
    permissions: Any = SimpleNamespace(
        enabled_revision=5,
        name_of=lambda call: "alice",
        password_of=lambda user: None,
        may_read=lambda user, key, end: checked.append(key) or key == b"kept",
    )
    watches = WatchHarness()
    revoker = WatchRevoker(watches.hub, permissions)
    for key in (b"kept", b"lost"):
        watches.create(watches.open()[1], key=key)
        await revoker.check()
    assert (checked, watches.hub.watchers) == ([b"kept", b"lost"], 1)
    watches.hub.open_streams()[0].auth_revision = 0  # A visit would now check it again.
    await revoker.check()
    assert len(checked) == 2


async def test_a_new_password_ends_only_the_streams_of_earlier_logins(tmp_path):
    async with running_member(tmp_path, auth=FAST_BCRYPT) as member:
        root = await set_up_users(Client(member))
        of_root, earlier = watch(root, b"r"), watch(await root.log_in("alice", "wonder"), b"r")
        await root("Auth.UserChangePassword", name="alice", password="new")
        later = watch(await root.log_in("alice", "new"), b"r")
        await until(lambda: earlier.error)
        assert (earlier.error.code, later.error, of_root.error) == (Code.UNAVAILABLE, None, None)
        assert member.watch_hub.watchers == 2


async def test_a_new_password_does_not_concern_a_client_with_a_certificate():
    permissions: Any = SimpleNamespace(
        enabled_revision=5, name_of=lambda call: "alice", password_of=lambda user: "old", may_read=lambda *_: True
    )
    watches = WatchHarness()
    revoker = WatchRevoker(watches.hub, permissions)
    watches.create(watches.open()[1], key=b"a")
    permissions.enabled_revision, permissions.password_of = 6, lambda user: "new"
    await revoker.check()
    assert watches.hub.watchers == 1


@pytest.mark.parametrize(
    ("allowed_at", "is_cancelled"),
    [
        pytest.param({0: False}, True, id="revoked"),
        pytest.param({0: False, 2: False}, True, id="another change does not prolong it"),
        pytest.param({0: False, 3.5: True}, False, id="granted again"),
        pytest.param({0: False, 1: True, 2: False}, False, id="revoked again later"),
    ],
)
async def test_a_watch_outlasts_its_permission_for_as_long_as_granting_it_again_takes(
    autojump_clock, allowed_at, is_cancelled
):
    permissions: Any = SimpleNamespace(enabled_revision=5, name_of=lambda call: "alice", password_of=lambda user: "")
    watches = WatchHarness()
    revoker = WatchRevoker(watches.hub, permissions)
    watches.create(watches.open()[1], key=b"a")
    for tick in range(9):  # The first one may come half a second after the change.
        if (is_allowed := allowed_at.get(tick / 2)) is not None:
            permissions.enabled_revision += 1
            permissions.may_read = lambda *_, is_allowed=is_allowed: is_allowed
        await revoker.check()
        assert watches.hub.watchers == (0 if is_cancelled and tick / 2 > REGRANT_SECONDS else 1)
        await trio.sleep(0.5)
    assert watches.hub.watchers == (not is_cancelled)


async def test_a_pending_cancellation_spares_a_new_watch_with_the_same_id(autojump_clock):
    permissions: Any = SimpleNamespace(
        enabled_revision=5,
        name_of=lambda call: "alice",
        password_of=lambda user: "",
        may_read=lambda user, key, end: key == b"kept",
    )
    watches = WatchHarness()
    revoker, (_, stream) = WatchRevoker(watches.hub, permissions), watches.open()
    watches.create(stream, key=b"lost", watch_id=7)
    await revoker.check()
    watches.hub.cancel(stream, 7)
    watches.create(stream, key=b"kept", watch_id=7)
    await trio.sleep(5)
    await revoker.check()
    assert watches.hub.watchers == 1


@pytest.mark.parametrize("is_overdue", [False, True], ids=["after a change", "when cancellations are due"])
async def test_other_tasks_run_during_the_check_of_many_watches(autojump_clock, is_overdue):
    checked, seen = [], set()
    permissions: Any = SimpleNamespace(
        enabled_revision=5,
        name_of=lambda call: "alice",
        password_of=lambda user: "",
        may_read=lambda user, key, end: checked.append(key),
    )
    watches = WatchHarness()
    revoker, (_, stream) = WatchRevoker(watches.hub, permissions), watches.open()
    for _ in range(1000):
        watches.create(stream, key=b"a")
    if is_overdue:
        await revoker.check()
        await trio.sleep(5)
        checked.clear()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(revoker.check)
        while nursery.child_tasks:
            await trio.lowlevel.checkpoint()
            seen.add(len(checked))
    assert len(checked) == 1000
    assert 1 <= len(seen - {0, 1000}) <= 20, "it pauses now and then, but not for each watch"


async def test_a_cancellation_names_its_reason(autojump_clock):
    permissions: Any = SimpleNamespace(
        enabled_revision=5, name_of=lambda call: "alice", password_of=lambda user: "", may_read=lambda *_: False
    )
    watches = WatchHarness()
    revoker, (transport, stream) = WatchRevoker(watches.hub, permissions), watches.open()
    watches.create(stream, key=b"a")
    transport.take_responses()
    await revoker.check()
    await trio.sleep(5)
    await revoker.check()
    assert cancelled(transport) == [0]
