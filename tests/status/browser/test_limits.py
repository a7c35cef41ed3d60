"""The status page shows the usage of prefix quotas."""

from __future__ import annotations

import pytest

import dualmode
from dualmode import Client
from tests.status.browser.screen import Screen, needs_browser

pytestmark = needs_browser


def test_prefix_usage_updates_live(screen: Screen, member: dualmode.Member, client: Client) -> None:
    """The `member` fixture limits the prefix "team/" to 2 keys."""
    client.put("team/a", "1")
    screen.open(member.url)
    screen.element("#limits summary").click()
    assert "full" not in screen.wait_for_text("#limits", "team/", "1 of 2")
    client.put("team/b", "1")
    screen.wait_for_text("#limits", "2 of 2", "full")
    with pytest.raises(dualmode.EtcdError, match="2 keys under team/"):
        client.put("team/c", "1")
