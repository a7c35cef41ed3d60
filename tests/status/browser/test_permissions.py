"""Users see only the keys that their roles allow; watches and accounts require root."""

from __future__ import annotations

from collections.abc import Iterator

import httpx
import pytest

import dualmode
from dualmode import Client
from tests.status.browser.screen import Screen, needs_browser

pytestmark = needs_browser


def sign_in(screen: Screen, url: str, name: str) -> None:
    screen.driver.get("about:blank")  # discard the previous session
    screen.driver.get(url)
    screen.wait_for_text("#health", "sign in")
    assert not screen.text("main")
    screen.sign_in(name)


@pytest.fixture
def with_users(member: dualmode.Member, client: Client) -> Iterator[None]:
    """Create root, admin (with the root role), reader (of some keys) and nobody (without a role)."""
    for key in ("apple", "banana", "cherry", "cz", "open/a/1", "open/b/1", "secret/a", "solo"):
        client.put(key, "v")
    for name, role in (("root", "root"), ("admin", "root"), ("reader", "readers"), ("nobody", "")):
        client.users.add(name, "p")
        if role and role not in client.users.roles():
            client.users.add_role(role)
        if role:
            client.users.grant_role(name, role)
    client.users.grant_permission("readers", "open/", access="read", prefix=True)
    client.users.grant_permission("readers", "solo", access="read")
    between = {"permType": "READ", "key": "YXBwbGU=", "range_end": "Y3o="}  # apple, cz
    httpx.post(f"{member.url}/v3/auth/role/grant", json={"name": "readers", "perm": between}).raise_for_status()
    client.users.enable()
    yield
    with Client(member.url, user="root", password="p") as root:
        root.users.disable()
    for name in client.users.names():
        client.users.remove(name)
    for role in client.users.roles():
        client.users.remove_role(role)


@pytest.mark.usefixtures("with_users")
def test_users_see_what_their_roles_allow(screen: Screen, member: dualmode.Member) -> None:
    """The reader may read open/, solo and the range from apple to cz. "nobody" has no role, and "admin" has root."""
    sign_in(screen, member.url, "reader")
    assert screen.wait_for_text("#tree", "solo").split() == ["apple", "banana", "cherry", "▸", "open/", "solo"]
    screen.press("open/", "#tree")
    screen.press("b/", "#tree")
    screen.press("1", "#tree")
    screen.wait_for_text("#value pre", "v")
    sign_in(screen, member.url, "nobody")
    screen.wait_for_text("#empty", "Your roles do not grant access to any keys.")
    sign_in(screen, member.url, "admin")
    screen.wait_for_text("#tree", "secret/")


@pytest.mark.usefixtures("with_users")
def test_what_the_roles_hide_is_named_once(screen: Screen, member: dualmode.Member) -> None:
    sign_in(screen, f"{member.url}/#key=secret/a", "reader")
    screen.wait_for_text("#value", "Permission denied.")
    screen.run("return followNow()")
    assert screen.text("#value").count("Permission denied.") == 1
    screen.press("All keys")
    screen.press("Export", "#value")
    screen.wait_for_text("dialog", "Keys that your roles do not let you read are left out.")


@pytest.mark.usefixtures("with_users")
def test_root_sees_watchers_and_accounts(screen: Screen, member: dualmode.Member) -> None:
    sign_in(screen, member.url, "root")
    with Client(member.url, user="reader", password="p") as reader, reader.watch("open/", prefix=True):
        screen.press("open/", "#tree")
        screen.press("a/", "#tree")
        screen.press("1", "#tree")
        screen.press("Watchers")
        screen.wait_for_text("#watches", "open/*", "reader")
    screen.element("#accounts summary").click()
    screen.wait_for_text(
        "#accounts", "Authentication is enabled", "readers", "read open/*", "read apple to cz", "everything"
    )


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.usefixtures("with_users")
def test_the_tree_follows_a_change_of_permissions(screen: Screen, member: dualmode.Member) -> None:
    sign_in(screen, member.url, "reader")
    screen.press("solo", "#tree")
    screen.wait_for_text("#value pre", "v")
    with Client(member.url, user="root", password="p") as root:
        root.users.revoke_permission("readers", "solo")
        root.users.grant_permission("readers", "secret/", access="read", prefix=True)
    screen.wait_for_text("#tree", "secret/", without="solo")
    screen.wait_for_text("#value", "All keys", without="solo")


@pytest.mark.usefixtures("with_users")
@pytest.mark.parametrize("end", ["sign-out", "new password", "deleted user"])
def test_the_page_forgets_everything_when_its_login_ends(screen: Screen, member: dualmode.Member, end: str) -> None:
    """An expired token gets the same response as that of a user who has a new password or was deleted."""
    sign_in(screen, f"{member.url}/#key=secret/a", "admin")
    screen.press("Edit", "#value")  # An open editor must not delay the reload.
    screen.element("#accounts summary").click()
    screen.wait_for_text("#accounts", "nobody")
    screen.fill("#find [name=text]", "secret")
    screen.press("Find")
    screen.wait_for_text("#keys", "secret/a")
    if end == "sign-out":
        screen.press("Sign out")
    else:
        login = httpx.post(f"{member.url}/v3/auth/authenticate", json={"name": "root", "password": "p"}).json()
        method, fields = ("changepw", {"password": "new"}) if end == "new password" else ("delete", {})
        headers = {"authorization": login["token"]}
        url = f"{member.url}/v3/auth/user/{method}"
        httpx.post(url, json={"name": "admin", **fields}, headers=headers).raise_for_status()
    screen.wait_for_text("#sign-in", "Password")
    left = screen.run("return [location.href, main.textContent, who.textContent, document.forms.find.text.value]")
    assert not [word for word in ("secret", "nobody", "admin") if word in str(left)]


def test_the_page_forgets_what_it_has_shown_before_authentication_was_enabled(browser: Screen) -> None:
    with dualmode.Member(bcrypt_cost=4) as member, member.client() as client:
        client.put("secret", "v")
        browser.open(member.url)
        browser.wait_for_text("#tree", "secret")
        client.users.add("root", "p")
        client.users.grant_role("root", "root")
        client.users.enable()
        browser.wait_for_text("#sign-in", "Password")
        assert "secret" not in browser.run("return main.textContent")
