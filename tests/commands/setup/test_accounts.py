"""A user of `setup` gets no access through a role that already has its name, and gives none to others."""

import httpx
import pytest

import dualmode
from dualmode.commands.setup.host import accounts
from dualmode.commands.setup.host.members import CallError


@pytest.fixture
def member():
    with dualmode.Member(bcrypt_cost=4) as member:
        yield member


@pytest.mark.parametrize(
    ("permission", "holders", "error"),
    [
        pytest.param(("", "read"), [], "has other permissions", id="all keys"),
        pytest.param(("reports/", "readwrite"), [], "has other permissions", id="more access to the prefix"),
        pytest.param(None, ["anna"], "anna has", id="another holder"),
        pytest.param(("old/", "read"), ["anna", "reports"], "anna has", id="a holder besides the user"),
        pytest.param(None, [], "", id="left by an interrupted command"),
        pytest.param(("reports/", "read"), [], "", id="left by a deleted user"),
        pytest.param(("old/", "read"), ["reports"], "", id="the user's own"),
        pytest.param(("reports/", "read"), ["anna", "reports"], "", id="shared, and unchanged"),
    ],
)
def test_an_existing_role_is_used_only_if_no_user_gains_more_than_was_asked(member, permission, holders, error):
    with member.client() as client:
        client.users.add_role("reports")
        if permission:
            client.users.grant_permission("reports", permission[0], access=permission[1], prefix=True)
        for name in holders:
            client.users.add(name, None)
            client.users.grant_role(name, "reports")

    def call(method, **fields):
        return httpx.post(f"{member.url}/v3/{method}", json=fields).raise_for_status().json()

    if error:
        with pytest.raises(ValueError, match=error):
            accounts.user_steps(call, "reports", {"reports/": "READ"})
    else:
        accounts.run_steps(call, accounts.user_steps(call, "reports", {"reports/": "READ"}))
        assert call("auth/user/get", name="reports")["roles"] == ["reports"]
        assert accounts.user_steps(call, "reports", {"reports/": "READ"}) == []


@pytest.fixture
def call(member):
    """Return root's calls on a member that has authentication, and the user anna without a password."""
    with member.client() as client:
        client.users.add("root", "secret")
        client.users.grant_role("root", "root")
    url = f"{member.url}/v3"
    httpx.post(f"{url}/auth/enable", json={}).raise_for_status()
    token = httpx.post(f"{url}/auth/authenticate", json={"name": "root", "password": "secret"}).json()["token"]

    def call(method, **fields):
        response = httpx.post(f"{url}/{method}", json=fields, headers={"authorization": token})
        if response.is_error:
            raise CallError(response.json()["message"])
        return response.json()

    accounts.run_steps(call, accounts.user_steps(call, "anna", {"a/": "READ"}))
    return call


@pytest.mark.parametrize("interrupted_after", range(4))
def test_a_user_gets_a_password_and_keeps_its_access(call, interrupted_after):
    def steps(password):
        return accounts.user_steps(call, "anna", {"a/": "READ"}, password)

    accounts.run_steps(call, steps("first")[:interrupted_after])
    for password in ("first", "second"):
        accounts.run_steps(call, steps(password))
        assert (accounts.login_error(call, "anna", password), steps(password)) == ("", [])
    assert accounts.login_error(call, "anna", "first")
    assert call("auth/user/get", name="anna")["roles"] == ["anna"]


@pytest.mark.parametrize(("prefixes", "is_root"), [({}, True), ({"b/": "READ"}, True), ({"a/": "READ"}, False)])
def test_no_user_is_created_again_with_less_access(call, prefixes, is_root):
    accounts.run_steps(call, accounts.user_steps(call, "anna", {}, is_root=True))
    assert call("auth/user/get", name="anna")["roles"] == ["anna", "root"]
    with pytest.raises(ValueError, match="would lose the access"):
        accounts.user_steps(call, "anna", prefixes, "secret", is_root)


def test_read_takes_away_writing_and_other_access_is_named(call):
    accounts.run_steps(call, accounts.user_steps(call, "anna", {"a/": "READWRITE", "b/": "READWRITE"}, is_root=True))
    accounts.run_steps(call, accounts.user_steps(call, "anna", narrower := {"a/": "READ", "b/c/": "READ"}))
    assert [one.get("permType", "READ") for one in call("auth/role/get", role="anna")["perm"]].count("READ") == 2
    assert accounts.user_steps(call, "anna", narrower) == []
    assert accounts.other_access(call, "anna", narrower, is_root=False) == ["readwrite on b/", "the role root"]
    assert accounts.other_access(call, "anna", narrower | {"b/": "READWRITE"}, is_root=True) == []


@pytest.mark.parametrize("password", ["", "by hand"])
def test_any_user_can_be_left_without_a_password_and_get_one_again(call, password):
    accounts.run_steps(call, accounts.user_steps(call, "bob", {"b/": "READ"}, password))
    accounts.run_steps(call, [accounts.password_step("bob", "")])
    assert all(accounts.login_error(call, "bob", one) for one in ("", "by hand"))
    accounts.run_steps(call, accounts.user_steps(call, "bob", {"b/": "READ"}, "new"))
    assert accounts.login_error(call, "bob", "new") == ""


def test_repeating_a_users_command_asks_about_no_other_user():
    asked = []

    def call(method, name="", **_):
        asked.extend([name] * (method == "auth/user/get"))
        return {"users": ["anna", "bob"], "roles": ["anna"], "perm": [{"key": "YS8=", "range_end": "YTA="}]}

    assert (accounts.user_steps(call, "anna", {"a/": "READ"}), asked) == ([], ["anna"])
