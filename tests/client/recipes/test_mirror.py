"""The local mirror of a prefix."""

from __future__ import annotations

import json
import os
import shutil
import threading

import pytest

import dualmode
from dualmode import Delete, Put
from dualmode.client.recipes import mirror as mirror_module
from dualmode.embed.member import wait_until
from tests.client.authentication import enable_authentication
from tests.client.paging import between_pages
from tests.client.programs import OpenClient, on_every_driver, on_every_loop, run_concurrently, run_in_fork
from tests.client.relay import Relay
from tests.harness.processes import free_port
from tests.harness.servers import Server
from tests.harness.waiting import sleep, until


@pytest.fixture
def prefix() -> str:
    return f"mirror/{os.urandom(4).hex()}/"


def texts(mirror: dualmode.Mirror | dualmode.AsyncMirror) -> dict[str, str]:
    return {kv.name.rpartition("/")[2]: kv.text for kv in mirror.values()}


@on_every_driver
def test_a_mirror_loads_in_pages_and_applies_revisions_atomically(
    run, url: str, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A mirror is a local copy of a prefix, kept current by a watch. Callbacks never see half of a transaction.

    `seen` holds (key, value, previous value, all keys in the mirror during the callback).
    """
    monkeypatch.setattr(mirror_module, "_PAGE_KEYS", 2)
    seen = []

    async def program(open_client: OpenClient) -> None:
        def on_change(event: dualmode.Event) -> None:
            seen.append((event.name[-1], event.text, event.previous and event.previous.text, "".join(texts(mirror))))

        async with open_client(url) as client:
            await client.transact(then=[Put(prefix + name, "1") for name in "abc"])
            mirror = client.mirror(prefix, on_change=on_change)
            with pytest.raises(RuntimeError, match="not been started"):
                len(mirror)
            async with mirror:
                assert (mirror[prefix + "a"].text, prefix + "z" in mirror, len(mirror)) == ("1", False, 3)
                await client.put(prefix[:-1], "outside")
                changed = await client.transact(then=[Delete(prefix + "a"), Put(prefix + "d", "2")])
                assert await mirror.wait_for(changed.revision, 60)
                assert not await mirror.wait_for(changed.revision + 10**6, 0.01)
                await until(lambda: len(seen) == 5)
            assert (texts(mirror), mirror.is_connected) == ({"b": "1", "c": "1", "d": "2"}, False)

    run(program)
    assert seen == [*((name, "1", None, "abc") for name in "abc"), ("a", "", "1", "bcd"), ("d", "2", None, "bcd")]


@on_every_driver
def test_a_mirror_reports_the_differences_after_a_compaction(run, url: str, prefix: str) -> None:
    """The relay drops the watch's traffic until the changes are compacted, so the mirror has to reload the prefix.

    `seen` holds (key, is_delete): three initial keys, then only the keys that differ.
    """
    seen: list[tuple[str, bool]] = []

    async def program(open_client: OpenClient) -> None:
        with Relay(url) as relay:
            async with open_client(relay.url) as client, open_client(url) as direct:
                await direct.transact(then=[Put(prefix + name, "1") for name in "abc"])
                async with client.mirror(prefix, on_change=lambda e: seen.append((e.name[-1], e.is_delete))) as mirror:
                    relay.inject("drop", "idle")
                    await direct.delete(prefix + "a")
                    await direct.put(prefix + "b", "2")
                    await direct.compact((await direct.put(prefix + "d", "1")).revision)
                    relay.inject("reset", "idle")
                    await until(lambda: len(seen) == 6)
                    assert await mirror.wait_for((await direct.put(prefix + "e", "1")).revision, 60)
                    assert texts(mirror) == {"b": "2", "c": "1", "d": "1", "e": "1"}

    run(program)
    assert seen[3:6] == [("a", True), ("b", False), ("d", False)]


@pytest.mark.slow
def test_a_mirror_survives_a_failing_callback_and_a_fork(
    etcd: Server, prefix: str, caplog: pytest.LogCaptureFixture
) -> None:
    with dualmode.Client(etcd.target) as client, client.mirror(prefix, on_change=lambda _: 1 / 0) as mirror:

        def write_and_read(value: str) -> None:
            assert mirror.wait_for(client.put(prefix + "a", value).revision, 60)
            assert texts(mirror) == {"a": value}

        write_and_read("1")
        run_in_fork(lambda: write_and_read("2"))
        write_and_read("3")
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.slow
async def test_a_mirror_raises_instead_of_serving_stale_data_once_access_is_denied() -> None:
    """The reset makes the mirror's watch reconnect, which now requires a login that the client lacks."""
    with dualmode.Member() as member, Relay(member.url) as relay, member.client() as admin:
        async with dualmode.AsyncClient(relay.url) as client, client.mirror("a") as mirror:
            enable_authentication(admin, "x")
            relay.inject("reset", "idle")
            with pytest.raises(dualmode.EtcdError, match=r"user name is empty|permission denied"):
                await mirror.wait_for(100, 60)
            with pytest.raises(dualmode.EtcdError):
                mirror.get("a")


@pytest.mark.parametrize("first_use", ["is_connected", "revision"])
def test_a_forked_child_is_connected_only_once_it_has_caught_up(
    url: str, prefix: str, first_use: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a child, the first attribute access resumes the mirror's watch. A blocked callback keeps it behind."""
    monkeypatch.setattr(mirror_module, "_CATCH_UP_SECONDS", 0)
    seen: list[str] = []
    may_continue = threading.Event()

    def on_change(event: dualmode.Event) -> None:
        seen.append(event.text)
        may_continue.wait(60)

    def child() -> None:
        client.put(prefix + "a", "1")
        client.put(prefix + "b", "2")
        client.delete(prefix + "a")
        getattr(mirror, first_use)
        wait_until(lambda: seen, 60, "the child does not follow the changes")
        assert not mirror.is_connected
        may_continue.set()
        wait_until(lambda: mirror.is_connected, 60, "the child did not catch up")
        assert (texts(mirror), seen[:2]) == ({"b": "2"}, ["1", "2"])

    with dualmode.Client(url) as client, client.mirror(prefix, on_change=on_change) as mirror:
        run_in_fork(child)
        may_continue.set()


def test_the_first_read_in_a_forked_child_is_current(url: str, prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first read waits up to `_CATCH_UP_SECONDS` for the changes made since the fork."""
    monkeypatch.setattr(mirror_module, "_CATCH_UP_SECONDS", 60)

    def child() -> None:
        client.put(prefix + "a", "new")
        assert (mirror.get(prefix + "a").text, mirror.get(prefix + "b", 7), mirror.is_connected) == ("new", 7, True)

    with dualmode.Client(url) as client, client.mirror(prefix) as mirror:
        run_in_fork(child)


async def test_an_asynchronous_mirror_is_disconnected_in_a_forked_child(etcd: Server, prefix: str) -> None:
    def child() -> None:
        assert not mirror.is_connected
        with pytest.raises(dualmode.EtcdError):
            len(mirror)

    async with dualmode.AsyncClient(etcd.target) as client, client.mirror(prefix) as mirror:
        run_in_fork(child)
        assert mirror.is_connected


def test_a_mirror_sees_a_write_between_its_pages(url: str, prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mirror_module, "_PAGE_KEYS", 2)
    with dualmode.Client(url) as client, dualmode.Client(url) as other:
        client.transact(then=[Put(prefix + name, "old") for name in "abc"])
        between_pages(monkeypatch, lambda: other.put(prefix + "a", "new"))
        with client.mirror(prefix) as mirror:
            assert mirror.wait_for(other.put(prefix + "d", "last").revision, 30)
            assert texts(mirror) == {"a": "new", "b": "old", "c": "old", "d": "last"}


@on_every_driver
def test_a_value_that_cannot_be_decoded_is_reported_and_left_out(
    run, shared_member: dualmode.Member, prefix: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(shared_member.url, namespace=prefix) as client:
            await client.transact(then=[Put("a", "secret"), Put("b", "[1]"), Put("c", "null"), Put("d", "{")])
            async with client.mirror("", decode=json.loads) as mirror:
                assert (mirror.copy(), list(mirror.errors)) == ({b"b": [1], b"c": None}, [b"a", b"d"])
                changed = await client.transact(then=[Put("a", "1"), Put("b", "]"), Delete("d")])
                assert await mirror.wait_for(changed.revision, 60)
                assert (list(mirror.items()), "b" in mirror, len(mirror)) == ([(b"a", 1), (b"c", None)], False, 2)
                assert {key: type(error) for key, error in mirror.errors.items()} == {b"b": json.JSONDecodeError}
            with pytest.raises(TypeError, match="decode must be"):
                client.mirror("", decode="json")

    run(program)
    assert (caplog.text.count("the mirror omits"), "secret" in caplog.text) == (3, False)


def test_an_iteration_is_sorted_and_unaffected_by_changes_and_costs_no_copy_without_them(
    shared_member: dualmode.Member, prefix: str
) -> None:
    with shared_member.client(namespace=prefix) as client, client.mirror("", decode=int) as mirror:
        keys = mirror.keys()
        assert mirror.wait_for(client.transact(then=[Put(name, "1") for name in "db"]).revision, 60)
        before = iter(mirror)
        assert mirror._inner._checked().values is mirror._inner._checked().values
        mirror.copy().clear()
        assert mirror.wait_for(client.transact(then=[Put("c", "2"), Put("d", "3"), Put("a", "4")]).revision, 60)
        assert (list(before), list(mirror.values())) == ([b"b", b"d"], [4, 1, 2, 3])
        assert (list(keys), "a" in keys) == ([b"a", b"b", b"c", b"d"], True)


@pytest.mark.slow
@pytest.mark.parametrize("limit", [{"max_range_keys": 3}, {"max_range_bytes": 1}])
def test_a_mirror_loads_whatever_the_limits_on_ranges(limit: dict[str, int]) -> None:
    with dualmode.Member(**limit) as member, member.client() as client:
        client.transact(then=[Put(f"{number:03}", str(number)) for number in range(120)])
        with client.mirror("", decode=int) as mirror:
            assert list(mirror.values()) == list(range(120))


@on_every_loop
def test_other_tasks_run_during_a_load_and_a_large_revision_and_see_neither_in_part(
    run, shared_member: dualmode.Member, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror_module, "_SLICE_SECONDS", -1)
    iterations, decoded_in, sizes = [0], [], set()

    async def program() -> None:
        async with shared_member.async_client(namespace=prefix) as client:
            await client.transact(then=[Put(name, "") for name in "abcde"])
            mirror = client.mirror("", decode=lambda _: decoded_in.append(iterations[0]))

            async def change() -> None:
                await mirror.start()
                await client.transact(then=[Put(name, "") for name in "vwxyz"])

            async def observe() -> None:
                while 10 not in sizes:
                    iterations[0] += 1
                    sizes.add(mirror.revision and len(mirror))
                    await sleep(0)

            await run_concurrently(change, observe)

    run(program)
    assert sizes == {0, 5, 10}
    # trio shuffles the tasks of an iteration, so the observer is sure to run only after every second key.
    assert all(decoded_in[index] < decoded_in[index + 2] for index in range(8))


@pytest.mark.slow
@pytest.mark.parametrize("values", ["abc", "xbc", "ab-", "abcd"])
def test_a_mirror_reloads_only_if_the_cluster_lacks_its_history(tmp_path, values: str, monkeypatch) -> None:
    """The member returns empty with the same ID. It gets a key for each of `values`, or else an unrelated write."""
    monkeypatch.setattr(mirror_module, "_PAGE_KEYS", 2)
    events = []

    def fill(client: dualmode.Client, values: str) -> None:
        for number, value in enumerate(values.ljust(4, "-")):
            client.put("other" if value == "-" else f"keys/{number}", value)

    with dualmode.Member(data_dir=tmp_path / "data") as member, Relay(member.url) as relay:
        with member.client() as direct:
            fill(direct, "abc")
        with dualmode.Client(relay.url) as client, client.mirror("keys/", on_change=events.append) as mirror:
            relay.redirect(f"http://127.0.0.1:{free_port()}")
            member.kill()
            shutil.rmtree(tmp_path / "data")
            member.start()
            with member.client() as direct:
                fill(direct, values)
                revision = [direct.put("keys/last", value) for value in "12"][-1].revision
                relay.redirect(member.url)
                assert mirror.wait_for(revision, 60)
                assert list(mirror.values()) == list(direct.get_prefix("keys/"))
            wait_until(lambda: events[-1].text == "2" and mirror.is_connected, 60, "it has reported the last change")
    assert ("1" in [event.text for event in events]) == (values == "abc")


def test_the_last_valid_value_is_kept_on_request_also_through_a_reload(shared_member, prefix: str, caplog) -> None:
    with shared_member.client(namespace=prefix) as client:
        client.transact(then=[Put(key, "1") for key in ("kept", "deleted", "missed")] + [Put("never", "{")])
        with client.mirror("", decode=json.loads, keep_last_valid=True) as mirror:
            client.delete("deleted")
            assert mirror.wait_for(client.transact(then=[Put("kept", "{"), Put("deleted", "{")]).revision, 60)
            assert (mirror.copy(), len(mirror.errors)) == ({b"kept": 1, b"missed": 1}, 3)
            assert "keeps the last valid value of b'kept'" in caplog.text
        client.delete("missed")
        client.put("missed", "{")
        with dualmode.Mirror(mirror._inner) as restarted:
            assert (restarted.copy(), len(restarted.errors)) == ({b"kept": 1}, 4)
            assert restarted.wait_for(client.put("kept", "2").revision, 60)
            assert (restarted["kept"], "kept" in restarted.errors) == (2, False)
        with pytest.raises(ValueError, match="needs `decode`"):
            client.mirror("", keep_last_valid=True)


@pytest.mark.parametrize("key", ["a", b"a"])
def test_whatever_a_mirror_returns_takes_str_and_bytes_keys(shared_member, prefix: str, key) -> None:
    with shared_member.client(namespace=prefix) as client:
        client.put("a", "1")
        with client.mirror("", decode=int) as valid, client.mirror("", decode=lambda value: 1 / 0) as invalid:
            for found in (valid, valid.copy(), valid.copy().copy(), invalid.errors):
                value, keys = found[b"a"], found.keys()
                assert (found[key], found.get(key), list(found)) == (value, value, [b"a"])
                assert (key in found, key in keys, (key, value) in found.items(), "b" in found) == (True,) * 3 + (
                    False,
                )
            copy = valid.copy()
    copy[b"a"] = 3
    assert (copy.setdefault(key, 4), copy.copy().pop(key), copy.pop("b", 5), copy) == (3, 3, 5, {b"a": 3})
    del copy[key]
    assert copy == {}


def test_a_copy_stores_new_keys_as_a_dict_does(shared_member, prefix: str) -> None:
    with shared_member.client(namespace=prefix) as client:
        client.transact(then=[Put("a", "1"), Put("b", "2")])
        with client.mirror("", decode=int) as mirror:
            copy = mirror.copy()
    assert (list(reversed(copy.keys())), list(reversed(copy.items()))) == ([b"b", b"a"], [(b"b", 2), (b"a", 1)])
    copy["a"] = copy.pop(b"a")
    copy["b"] = copy[b"b"]
    del copy[b"b"]
    copy |= {"c": 3}
    assert (json.dumps(copy), copy["c"]) == ('{"a": 1, "b": 2, "c": 3}', 3)


def test_iterating_over_the_items_of_a_copy_looks_up_no_key(shared_member, prefix: str, monkeypatch) -> None:
    with shared_member.client(namespace=prefix) as client:
        client.put("a", "1")
        with client.mirror("", decode=int) as mirror:
            copy = mirror.copy()
    monkeypatch.delattr(type(copy), "_stored")
    assert list(copy.items()) == [(b"a", 1)]
