"""The status page shows the space used by prefix."""

from __future__ import annotations

import dualmode
from tests.status.browser.screen import Screen, needs_browser

pytestmark = needs_browser

_ROWS = """
    return [...document.querySelectorAll("#space tbody tr")].map(row => [
        ...[...row.cells].slice(0, 4).map(cell => cell.textContent),
        ...[...row.querySelectorAll("span")].map(bar => Math.round(parseFloat(bar.style.width))),
    ]);
"""


def test_bars_show_the_live_and_history_bytes_that_the_user_may_read(browser: Screen) -> None:
    """A row is the prefix, its key count, its live and history sizes, and the widths of their two bars in percent.

    Sizes include the keys. History is the old versions that have not been compacted.
    """
    with dualmode.Member(bcrypt_cost=4) as member, member.client() as client:
        client.put("a/b/1", "compacted")
        client.compact(client.put("a/b/1", "x" * 95).revision)
        client.put("a/b/1", "x" * 195)
        client.put("a/c/1", "x" * 90)
        client.delete("a/c/1")
        client.put("z/1", "x" * 597)
        browser.open(member.url)
        browser.element("#space summary").click()
        browser.wait_for_text("#space", "at revision 7")
        assert browser.run(_ROWS) == [
            ["all keys", "2", "800 B", "200 B", 80, 20],
            ["z/", "1", "600 B", "0 B", 60, 0],
            ["a/", "1", "200 B", "200 B", 20, 20],
            ["a/b/", "1", "200 B", "100 B", 20, 10],
            ["a/c/", "0", "0 B", "100 B", 0, 10],
        ]

        client.users.add("reader", "secret")
        client.users.add_role("readers")
        client.users.grant_permission("readers", "a/b/", prefix=True, access="read")
        client.users.grant_role("reader", "readers")
        client.users.add("root", "secret")
        client.users.grant_role("root", "root")
        client.users.enable()
        browser.open(member.url)
        browser.wait_for_text("#sign-in", "Sign in")
        browser.fill("[name=user]", "reader")
        browser.fill("[name=password]", "secret")
        browser.press("Sign in")
        browser.wait_for_text("#tree", "a/")
        browser.element("#space summary").click()
        browser.wait_for_text("#space", "at revision 7")
        assert browser.run(_ROWS)[0] == ["all keys", "1", "200 B", "100 B", 67, 33]
