"""A container's root password enables authentication in a new store, and stops a member whose store is open to all."""

from __future__ import annotations

import pytest
import trio

from dualmode import errors
from dualmode.config.settings import RootPassword
from dualmode.errors import StartError
from dualmode.member.auth.root_password import require_authentication
from tests.member.auth.client import FAST_BCRYPT, Client, set_up_users
from tests.member.harness import running_member


@pytest.fixture
async def client(tmp_path):
    async with running_member(tmp_path, auth=FAST_BCRYPT) as member:
        yield Client(member)


async def require(client, password="secret"):
    root = RootPassword("ETCD_ROOT_PASSWORD", password)
    await require_authentication(root, client.member.services.auth, client.member.state)


@pytest.mark.parametrize("steps_before", range(4))
async def test_concurrent_starts_complete_what_an_interrupted_one_began(client, steps_before):
    for _ in range(steps_before):
        assert await client.member.services.auth.enable_with_root("secret")
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(require, client)
    assert await client.error("KV.Put", key=b"a") == errors.USER_EMPTY
    root = await client.log_in("root", "secret")
    assert (await root("Auth.RoleList")).roles == ["root"]


@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("KV.Put", {"key": b"a"}),
        ("Auth.UserAdd", {"name": "anna"}),
        ("Auth.RoleAdd", {"name": "reader"}),
        ("Auth.UserAdd", {"name": "root", "password": "another"}),
        ("Auth.UserAdd", {"name": "root", "options": {"no_password": True}}),
    ],
)
async def test_a_used_store_without_authentication_is_refused_and_unchanged(client, method, fields):
    await client(method, **fields)
    before = await client("Auth.AuthStatus")
    with pytest.raises(StartError, match=r"ETCD_ROOT_PASSWORD is set.*auth enable"):
        await require(client)
    assert await client("Auth.AuthStatus") == before


async def test_a_store_with_authentication_keeps_its_password(client):
    await set_up_users(client)
    await require(client, "outdated")
    assert (await client.log_in("root", "secret")).token


@pytest.mark.parametrize(("password", "cause"), [("x" * 73, "72 bytes"), ("\udcff", "UTF-8")])
async def test_an_unusable_password_is_refused(client, password, cause):
    with pytest.raises(StartError, match=cause):
        await require(client, password)


async def test_a_step_that_fails_is_repeated(client, monkeypatch):
    service, failures = client.member.services.auth, [errors.NO_LEADER]
    step = service.enable_with_root

    async def fail_once(password):
        if failures:
            raise failures.pop()
        return await step(password)

    monkeypatch.setattr(service, "enable_with_root", fail_once)
    await require(client)
    assert (await client("Auth.AuthStatus")).enabled
