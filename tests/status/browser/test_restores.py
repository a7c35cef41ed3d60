"""The status page across `dualmode restore`, which raises the revision and brings back keys with their old ones."""

import pytest

import dualmode
from dualmode import Put
from tests.member.restore.commands import run
from tests.status.browser.screen import needs_browser

pytestmark = [needs_browser, pytest.mark.slow, pytest.mark.full]


@pytest.fixture
def member():
    with dualmode.Member(status_page_writes=True) as member:
        yield member


@pytest.fixture
def back_up(member, client, tmp_path):
    """Return a function that takes a backup, and returns the function that restores it."""

    def take():
        client.snapshot(tmp_path / "snapshot.db")
        return lambda: run("restore", tmp_path / "snapshot.db", "--apply", "--endpoints", member.url)

    return take


def keys_of(client):
    return [kv.key.decode() for kv in client.get_prefix("")]


def test_the_value_its_history_and_a_search_show_the_restored_state(screen, member, client, back_up):
    client.put("a", "good")
    restore = back_up()
    client.put("a", "lost")
    screen.open(f"{member.url}/#key=a")
    screen.wait_for_text("#value", "lost", "version 2")
    screen.fill("#find [name=text]", "lost\n")
    screen.wait_for_text("#found", "1 key found")
    restore()
    screen.wait_for_text("#value pre", "good")
    screen.wait_for_text("#value ol", "version 1", without="version 2")
    screen.wait_for_text("#found", "0 keys found")
    screen.press("Edit")
    assert screen.element("#value textarea").get_property("value") == "good"


def test_a_key_that_a_restore_removes_has_no_last_value_but_an_edit_is_kept(screen, member, client, back_up):
    client.put("other", "")
    restore = back_up()
    client.put("a", "lost")
    screen.open(f"{member.url}/#key=a")
    screen.press("Edit")
    screen.fill("textarea", "my draft")
    restore()
    screen.wait_for_text("#value", "There is no such key", without="its last value")
    assert screen.element("#value textarea").get_property("value") == "my draft"


@pytest.mark.parametrize(
    ("action", "count", "moment"),
    [
        *((action, 50, "before the click") for action in ("Delete", "Rename", "Copy")),
        ("Delete", 1, "before the click"),
        ("Delete", 50, "before the write"),
    ],
)
def test_a_dialog_writes_nothing_to_keys_that_a_restore_has_brought_back(
    screen, member, client, back_up, action, count, moment
):
    client.transact(then=[Put(f"d/{number}", "") for number in range(count)])
    restore, restored = back_up(), keys_of(client)
    client.delete_prefix("d/")
    client.put("d/only", "")
    screen.open(f"{member.url}/#folder=d/")
    screen.press(action, "#value")
    screen.wait_for_text("dialog", "1 key")
    if action != "Delete":
        screen.fill("dialog input", "new/")
    if moment == "before the click":
        restore()
        screen.press(action, "dialog")
    else:
        screen.intercept("request_delete_range", 1)
        screen.press(action, "dialog")
        screen.wait_for_interception()
        restore()
        screen.release()
    screen.wait_for_text("dialog [role=alert]", "some keys have changed")
    assert keys_of(client) == restored


def test_deleting_anyway_covers_other_clients_but_not_a_restore(screen, member, client, back_up):
    client.transact(then=[Put(f"d/{number}", "") for number in range(50)])
    restore = back_up()
    client.delete_prefix("d/")
    screen.open(f"{member.url}/#folder=d/")
    screen.press("Delete", "#value")
    screen.wait_for_text("dialog", "0 keys")
    client.put("d/unseen", "")
    screen.press("Delete 0 keys", "dialog")
    screen.wait_for_text("dialog", "Delete 1 key", "Delete anyway", "Not deleted")
    restore()
    screen.press("Delete anyway", "dialog")
    screen.wait_for_text("dialog", "Delete 50 keys", "Not deleted")
    assert client.count("d/") == 50
    screen.press("Delete anyway", "dialog")
    screen.wait_for_text("#notice", "50 keys deleted.")


def test_a_folder_too_large_to_remember_is_confirmed_again_only_once_its_revision_is_gone(screen, member, client):
    for start in range(0, 10_100, 100):
        client.transact(then=[Put(f"d/{number}", "") for number in range(start, start + 100)])
    screen.open(f"{member.url}/#folder=d/")
    screen.press("Delete", "#value")
    screen.wait_for_text("dialog", "10,100 keys")
    client.compact(client.put("other", "").revision)
    screen.press("Delete 10,100 keys", "dialog")
    screen.wait_for_text("dialog", "Not deleted: the store was restored or compacted", "Delete anyway")
    screen.press("Delete anyway", "dialog")
    screen.wait_for_text("#notice", "10,100 keys deleted.")
