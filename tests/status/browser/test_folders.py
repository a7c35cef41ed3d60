"""Searching, copying, renaming, deleting, exporting and importing folders on the status page."""

from __future__ import annotations

import json
from pathlib import Path

import dualmode
from dualmode import Client, Put
from tests.status.browser.folders import contents, import_file, wait_for_download
from tests.status.browser.screen import Screen, needs_browser

pytestmark = needs_browser


def test_text_is_found_in_names_and_values(screen: Screen, member: dualmode.Member, client: Client) -> None:
    client.put("a/1", "the Needle, in a value")
    client.put("b/needle", "by its name")
    client.put("b/bytes", b"\xff\xffneedle")
    client.put("needles", "by its beginning")
    for start in range(0, 3000, 100):
        client.transact(then=[Put(f"hay/{number}", "straw") for number in range(start, start + 100)])
    screen.open(member.url)
    screen.fill("#find input", "needle")
    screen.press("Find")
    assert "in a value" in screen.wait_for_text("#found", "4 keys found.")
    assert screen.requests("/kv/range") < 40, "the search reads many keys per request"
    screen.press("b/needle", "#found")
    screen.wait_for_text("#value pre", "by its name")
    screen.press("Back to the tree")
    screen.press("b/", "#tree")
    screen.press("Search this folder", "#value")
    screen.fill("#find input", "NEEDLE")
    screen.press("Find")
    assert "a/1" not in screen.wait_for_text("#found", "2 keys found.")


def test_a_folder_is_copied_renamed_and_deleted(screen: Screen, member: dualmode.Member, client: Client) -> None:
    """Copying skips a key that exists, renaming refuses it, and deleting stops if a key changed after the preview."""
    pairs = {b"a/%03d" % number: b"%d" % number for number in range(130)}
    for start in range(0, 130, 100):
        client.transact(then=[Put(key, value) for key, value in list(pairs.items())[start : start + 100]])
    client.put("b/005", "theirs")
    screen.open(f"{member.url}/#folder=a/")
    screen.press("Copy to", "#value")
    screen.wait_for_text("dialog", "130 keys")
    screen.fill("dialog input", "b")
    screen.press("Copy", "dialog")
    screen.wait_for_text("#value", "b/", "130 keys")
    screen.wait_for_text("#notice", "129 keys copied, 1 skipped (existing with another value).")
    copied = {key.replace(b"a/", b"b/"): value for key, value in pairs.items()} | {b"b/005": b"theirs"}
    assert contents(client) == pairs | copied
    screen.press("Rename", "#value")
    screen.fill("dialog input", "a/")
    screen.press("Rename", "dialog")
    screen.wait_for_text("dialog", "the key a/000 already exists")
    screen.fill("dialog input", "c/")
    screen.press("Rename", "dialog")
    screen.wait_for_text("#value", "c/", "130 keys")
    screen.wait_for_text("#notice", "130 keys renamed.")
    assert contents(client) == pairs | {key.replace(b"b/", b"c/"): value for key, value in copied.items()}
    screen.press("Delete", "#value")
    screen.wait_for_text("dialog", "Delete 130 keys in c/?", "c/000", "and 125 more")
    client.put("c/005", "changed meanwhile")
    screen.press("Delete 130 keys", "dialog")
    screen.wait_for_text("dialog", "Not deleted: some keys have changed")
    screen.press("Cancel", "dialog")
    screen.press("Delete", "#value")
    screen.press("Delete 130 keys", "dialog")
    screen.wait_for_text("#value", "0 keys")
    screen.wait_for_text("#notice", "130 keys deleted.")
    assert contents(client) == pairs


def test_a_folder_is_exported_and_imported(screen: Screen, member: dualmode.Member, client: Client) -> None:
    pairs = {"a/text": 'ä "quoted"\r\n'.encode(), "a/bytes": b"\x00\xff", "a/b/c": b""}
    for key, value in pairs.items():
        client.put(key, value)
    client.put("b", "not in it")
    screen.open(f"{member.url}/#folder=a/")
    screen.press("Export", "#value")
    screen.press("Export", "dialog")
    file = wait_for_download(screen)
    assert {"key": "a/bytes", "value_base64": "AP8="} in json.loads(file.read_text())["keys"]
    client.delete("a/text")
    client.put("a/bytes", "changed")
    for existing, bytes_ in (("skip", b"changed"), ("overwrite", b"\x00\xff")):
        screen.press("Import", "#value")
        screen.element("dialog input[type=file]").send_keys(str(file))
        screen.choose("dialog select", existing)
        screen.press("Import", "dialog")
        screen.wait_for_text("#notice", "written")
        screen.wait_for_text("body", without="Existing keys")
        assert contents(client) == {
            key.encode(): value for key, value in (pairs | {"a/bytes": bytes_, "b": b"not in it"}).items()
        }
    file.unlink()


def test_etcdctl_output_can_be_imported(
    screen: Screen, member: dualmode.Member, client: Client, tmp_path: Path
) -> None:
    file = tmp_path / "printed.json"
    file.write_text('{"header": {"revision": 5}, "kvs": [{"key": "YS9i", "value": "dg==", "version": 1}], "count": 1}')
    screen.open(member.url)
    screen.press("Import", "#value")
    screen.element("dialog input[type=file]").send_keys(str(file))
    screen.press("Import", "dialog")
    screen.wait_for_text("#notice", "1 key written")
    assert contents(client) == {b"a/b": b"v"}


def test_a_folder_renamed_to_its_parent_moves_once(screen: Screen, member: dualmode.Member, client: Client) -> None:
    """The keys in a/b/b/ move to a/b/, which is the source folder, and must not be moved again."""
    names = [f"{number:03}" for number in range(90)]
    client.transact(then=[Put(f"a/b/b/{name}", "v") for name in names])
    screen.open(f"{member.url}/#folder=a/b/")
    screen.press("Rename", "#value")
    screen.fill("dialog input", "a/")
    screen.press("Rename", "dialog")
    screen.wait_for_text("#value", "a/", "90 keys")
    screen.wait_for_text("body", without="New name of the folder")
    assert set(contents(client)) == {f"a/b/{name}".encode() for name in names}


def import_keys(screen: Screen, member: dualmode.Member, file: Path, keys: list[dict[str, object]]) -> None:
    """Write the keys to `file` and import it through the page."""
    import_file(screen, member, file, json.dumps({"keys": keys}).encode())


def test_a_failed_import_reports_its_cause_and_progress(
    screen: Screen, member: dualmode.Member, client: Client, tmp_path: Path
) -> None:
    """Keys are written in batches of 40. Key 95 exceeds the member's request limit, so the third batch fails."""
    keys = [{"key": f"a/{number:03}", "value": "v" * (150_000 if number == 95 else 1)} for number in range(100)]
    import_keys(screen, member, tmp_path / "keys.json", [*keys])
    screen.wait_for_text("dialog [role=alert]", "80 keys written, then stopped", "too large")
    assert len(contents(client)) == 80


def test_an_invalid_file_is_refused_as_a_whole_with_its_cause(
    screen: Screen, member: dualmode.Member, client: Client, tmp_path: Path
) -> None:
    second_entries = {
        '{"key": "a", "value": "Zürich"}': "not valid UTF-8",
        '{"key": "a", "value": "\\ud83d"}': "half of a surrogate pair",
        '{"key": "a", "value": 12345678901234567890}': '"value" of entry 2 is not a string',
        '{"key": "a"}': '"value" of entry 2 is missing',
        '{"key": "a", "value_base64": "?"}': "not valid base64",
        '{"key": "a", "value": "v", "value_base64": "dg=="}': 'entry 2 has both "value" and "value_base64"',
        '{"key": "", "value": "v"}': "the key of entry 2 is empty",
        '{"key": "fine", "value": "other"}': "entry 2 repeats the key fine",
        "": "not valid JSON",
    }
    for entry, cause in second_entries.items():
        text = '{"keys": [{"key": "fine", "value": "v"}, ' + entry + "]}"
        import_file(screen, member, tmp_path / "keys.json", text.encode("cp1252"))
        screen.wait_for_text("dialog [role=alert]", cause)
        assert contents(client) == {}


def test_a_byte_order_mark_selects_the_encoding(
    screen: Screen, member: dualmode.Member, client: Client, tmp_path: Path
) -> None:
    for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
        text = "\ufeff" + json.dumps({"keys": [{"key": encoding, "value": "Zürich 😀"}]}, ensure_ascii=False)
        import_file(screen, member, tmp_path / "keys.json", text.encode(encoding))
        screen.wait_for_text("body", "1 key written")
        assert contents(client)[encoding.encode()] == "Zürich 😀".encode()


def test_a_slow_search_adds_nothing_to_the_next(screen: Screen, member: dualmode.Member, client: Client) -> None:
    client.put("apple", "v")
    client.put("pear", "v")
    screen.open(member.url)
    screen.wait_for_text("#tree", "pear")
    screen.intercept('"limit":50', 1)
    for text in ("apple", "pear"):
        screen.fill("#find input", text)
        screen.press("Find")
    screen.wait_for_text("#found", "1 key found.")
    before = screen.requests("/kv/range")
    screen.release()
    screen.wait_until(f"return performance.getEntriesByName('{member.url}/v3/kv/range').length >= {before + 2}")
    assert screen.text("#found .rows") == "pear"
