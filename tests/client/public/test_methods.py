"""The client's methods and life cycle, on each of the three drivers."""

from __future__ import annotations

import gc
import logging
import pickle
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from traceback import format_exception

import pytest

import dualmode
from tests.client.programs import OpenClient, on_asyncio, on_every_driver, on_trio
from tests.client.recipes.lasting import unique
from tests.harness.servers import Server


@on_every_driver
def test_conditional_writes_sorting_and_argument_checks(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            await client.delete_prefix("reach/")
            assert await client.put_if_missing("reach/a", "1")
            assert not await client.put_if_missing("reach/a", "2")
            assert await client.replace("reach/a", "1", "3")
            assert not await client.replace("reach/a", "1", "4")
            assert (await client.get("reach/a")).text == "3"
            for number in (2, 1, 3):
                await client.put(f"reach/{number}", str(-number))
            newest = await client.get_prefix("reach/", sort_by="mod_revision", descending=True, limit=2)
            assert [kv.name for kv in newest] == ["reach/3", "reach/1"]
            with pytest.raises(ValueError, match="sorted by"):
                await client.get_prefix("reach/", sort_by="size")
            with pytest.raises(ValueError, match="without"):
                client.watch("reach/", without="put")

    run(program)


@on_every_driver
@pytest.mark.parametrize("timeout", [None, float("inf")])
def test_open_ended_ranges_and_watches_work_on_a_client_without_a_timeout(run, timeout, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target, timeout=timeout) as client:
            await client.delete_prefix("")
            for key in ("a", "b", b"\xff\xff"):
                await client.put(key, "x")
            assert [kv.key for kv in await client.get_range("", "b")] == [b"a"]
            assert [kv.key for kv in await client.get_range("b", "\0")] == [b"b", b"\xff\xff"]
            async with client.watch("a") as events:
                await client.put("a", "y")
                assert (await events.next()).text == "y"

    run(program)


@on_every_driver
def test_scan_reads_all_pages_at_one_revision(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            await client.delete_prefix("pages/")
            for number in range(7):
                await client.put(f"pages/{number}", "old")
            result = []
            async for kv in client.scan("pages/", page_size=3):
                result.append((kv.name, kv.text))
                await client.put("pages/5", "new")
                await client.put(f"pages/9{len(result)}", "new")
            assert result == [(f"pages/{number}", "old") for number in range(7)]
            assert [kv async for kv in client.scan("none/")] == []

    run(program)


@on_every_driver
def test_put_if_missing_attaches_the_key_to_its_lease(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            lease = client.lease(60, keep_alive=False)
            await lease.grant()
            assert await client.put_if_missing("created-with-lease", "x", lease=lease)
            await client.revoke_lease(lease.id)
            assert await client.get("created-with-lease") is None

    run(program)


@on_every_driver
def test_a_lease_can_be_inspected_refreshed_and_revoked_by_its_id(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            lease = client.lease(60, keep_alive=False)
            with pytest.raises(RuntimeError, match="not been granted"):
                await client.put("leased", "x", lease=lease)
            await lease.grant()
            await client.put("leased", "x", lease=lease)
            info = await client.lease_info(lease.id)
            assert (info.ttl_seconds, info.keys) == (60, (b"leased",))
            assert 0 < info.remaining_seconds <= 60
            assert await client.refresh_lease(lease.id) == 60
            assert 59 < await lease.refresh() <= 60
            assert lease.id in await client.leases()
            await client.revoke_lease(lease.id)
            assert await client.get("leased") is None
            assert await client.lease_info(lease) is None
            with pytest.raises(dualmode.EtcdError) as raised:
                await client.refresh_lease(lease)
            assert raised.value.code is dualmode.Code.NOT_FOUND

    run(program)


@on_every_driver
def test_a_revoked_lease_is_reported_to_the_lock_holder(run, etcd: Server, caplog: pytest.LogCaptureFixture) -> None:
    async def program(open_client: OpenClient) -> None:
        lost = []
        async with open_client(etcd.target) as client:
            async with client.lock("losing", ttl=2, on_lost=lambda: lost.append("lost")) as lock:
                await client.revoke_lease(lock.lease)
                assert await lock.wait_lost(30)
                assert not lock.is_held
                async with client.lock("losing") as other:
                    assert not await other.wait_lost(0.01)
            assert not await other.wait_lost()  # it was released
        assert lost == ["lost"]

    run(program)
    assert any("is lost" in record.message and record.name == "dualmode.client" for record in caplog.records)


@on_every_driver
def test_observe_reports_the_current_leader_and_each_change(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client, client.observe("observed") as leaders:
            async with client.campaign("observed", "first") as leadership:
                assert (await leaders.next(30)).text == "first"
                await leadership.proclaim("still first")
                assert (await leaders.next(30)).text == "still first"
            async with client.campaign("observed", "second"):
                assert (await leaders.next(30)).text == "second"
                async with client.observe("observed") as late:
                    assert (await late.next(30)).text == "second"
                    with pytest.raises(TimeoutError):
                        await late.next(0.01)
            leaders.close()
            assert await leaders.next() is None

    run(program)


@on_every_driver
def test_a_lock_works_without_a_with_block(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            lock, other = client.lock("free"), client.lock("free")
            for _ in range(2):
                assert await lock.acquire()
                assert not await other.acquire(blocking=False)
                with pytest.raises(RuntimeError, match="already"):
                    await lock.acquire()
                await lock.release()
            assert await other.acquire(timeout=5)
            await other.release()

    run(program)


@pytest.mark.slow
@on_every_driver
def test_snapshot_alarm_defragment_and_member_update_calls_succeed(run, etcd: Server, tmp_path: Path) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            await client.put("saved", "x" * 100_000)
            sizes.append(await client.snapshot(tmp_path / "data.db"))
            assert await client.alarms() == await client.disarm() == []
            await client.defragment()
            (member,) = await client.members()
            await client.update_member(member, member.peer_urls)

    sizes: list[int] = []
    run(program)
    assert sizes[0] > 100_000
    assert [(path.name, path.stat().st_size) for path in tmp_path.iterdir()] == [("data.db", sizes[0])]


@on_every_driver
def test_each_call_is_traced(run, etcd: Server) -> None:
    calls: list[dualmode.Call] = []
    outcomes: list[str] = []

    @contextmanager
    def trace(call: dualmode.Call) -> Iterator[None]:
        call.metadata.append(("traceparent", "00-1-2-01"))
        calls.append(call)
        try:
            yield
            outcomes.append("OK")
        except dualmode.EtcdError as error:
            outcomes.append(error.code.name)
            raise

    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target, trace=trace) as client:
            await client.put("a", "b")
            with pytest.raises(dualmode.EtcdError):
                await client.get("a", revision=10**9)

    run(program)
    assert [call.method for call in calls] == ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"]
    assert (calls[0].endpoint, outcomes) == (etcd.url, ["OK", "OUT_OF_RANGE"])


@pytest.mark.parametrize("run", [on_asyncio, on_trio])
def test_a_closed_client_reopens_in_another_with_block(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        client = open_client(etcd.target)
        for _ in range(2):
            async with client:
                await client.put("a", "b")
            with pytest.raises(dualmode.EtcdError, match="the client is closed"):
                await client.put("a", "c")

    run(program)


def test_a_closed_blocking_client_reopens_in_another_with_block(etcd: Server) -> None:
    client = dualmode.Client(etcd.target)
    for _ in range(2):
        with client:
            client.put("a", "b")
        with pytest.raises(dualmode.EtcdError, match="the client is closed"):
            client.put("a", "c")


@on_every_driver
def test_breaking_out_of_a_scan_emits_no_warning(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            for number in range(3):
                await client.put(f"early/{number}", "")
            async for kv in client.scan("early/", page_size=2):
                assert kv.name == "early/0"
                break
            gc.collect()

    gc.collect()  # Warnings about the garbage of earlier tests must not count.
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        run(program)


@pytest.mark.parametrize("run", [on_asyncio, on_trio])
def test_an_asynchronous_client_works_without_a_with_block(run, etcd: Server) -> None:
    client = dualmode.AsyncClient(etcd.target)

    async def use(_: OpenClient) -> None:
        await client.put("a", "b")

    async def close(_: OpenClient) -> None:
        await client.put("a", "b")
        await client.aclose()
        with pytest.raises(dualmode.EtcdError, match="closed"):
            await client.put("a", "b")

    run(use)
    run(use)  # on another loop, since the first has ended
    run(close)


def test_use_without_an_event_loop_suggests_the_blocking_client() -> None:
    with pytest.raises(RuntimeError, match=r"use dualmode\.Client"):
        dualmode.AsyncClient().watch("a")


def test_a_lock_decorates_a_function(etcd: Server) -> None:
    """The lock's key under `decorated/` exists only while the function runs."""
    with dualmode.Client(etcd.target) as client:

        @client.lock("decorated")
        def count(more: int) -> int:
            return client.count("decorated/") + more

        assert [count(1), count(2)] == [2, 3]
        assert client.count("decorated/") == 0


def test_a_client_is_configured_from_the_environment(etcd: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", etcd.target)
    monkeypatch.setenv("ETCDCTL_COMMAND_TIMEOUT", "7s")
    with dualmode.Client.from_env() as client:
        client.put("a", "b")
        assert client._inner.cluster.timeout == 7
    with dualmode.Client.from_env(timeout=3) as client:
        assert client._inner.cluster.timeout == 3
    monkeypatch.setenv("ETCDCTL_DISCOVERY_SRV", "example.org")
    with pytest.raises(ValueError, match="ETCDCTL_ENDPOINTS"):
        dualmode.Client.from_env()


@pytest.mark.parametrize(
    ("endpoints", "options", "kind"),
    [
        (("http://h:1",), {"ca_file": "ca.pem"}, ValueError),
        (("http://h:1",), {"server_name": "other"}, ValueError),
        (("h:1",), {"password": "secret"}, ValueError),
        (("",), {}, ValueError),
        ((["h:1", "h:2"],), {}, TypeError),
    ],
)
def test_an_argument_that_cannot_take_effect_is_refused(endpoints, options, kind) -> None:
    """TLS options need https, a password needs a user, and each endpoint must be a non-empty string."""
    with pytest.raises(kind):
        dualmode.Client(*endpoints, **options)


def test_a_traceback_has_a_remedy_and_no_internal_frames(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:
        revision = client.put("a", "b").revision
        client.compact(revision)
        with pytest.raises(dualmode.CompactedError) as raised:
            client.get("a", revision=1)
        traceback = "".join(format_exception(raised.value))
        assert f"\ndualmode.CompactedError: {raised.value.message} (OUT_OF_RANGE)\n" in traceback
        assert traceback.endswith("Read at a newer revision, or without one.\n")
        assert traceback.count("/dualmode/client/") <= 2


@pytest.mark.parametrize(
    ("write", "remedy"),
    [
        (lambda client: client.put("a", bytes(1600 << 10)), "--max-request-bytes"),  # over the member's limit
        (lambda client: client.put("a", bytes(3 << 20)), "--max-request-bytes"),  # over that of its gRPC server
        (lambda client: client.run_transaction(lambda stm: [stm.put(str(n), "") for n in range(129)]), "--max-txn-ops"),
    ],
)
def test_a_write_that_is_too_large_has_a_remedy(shared_member, write, remedy) -> None:
    with shared_member.client(namespace=unique("large")) as client, pytest.raises(dualmode.EtcdError) as raised:
        write(client)
    assert remedy in "".join(getattr(raised.value, "__notes__", ()))


def test_a_read_that_times_out_mentions_no_write() -> None:
    with dualmode.Member() as member, member.client() as client:
        client.get("a")
        member.freeze()
        with pytest.raises(dualmode.EtcdError) as raised:
            client.get("a", timeout=0.1)
        member.thaw()
    assert raised.value.__notes__ == ["No member responded in time. Pass timeout= to allow more time."]


@pytest.mark.parametrize(
    "error",
    [
        dualmode.EtcdError(dualmode.Code.ABORTED, "no"),
        dualmode.EtcdError(dualmode.Code.ABORTED, "later", trailers=((b"grpc-retry-pushback-ms", b"1500"),)),
        dualmode.CompactedError(7),
    ],
)
def test_an_error_can_be_passed_between_processes(error: dualmode.EtcdError) -> None:
    result = pickle.loads(pickle.dumps(error))
    assert (type(result), result.code, result.message) == (type(error), error.code, error.message)
    assert getattr(result, "revision", 0) == getattr(error, "revision", 0)
    assert result.retry_after_seconds == error.retry_after_seconds


@pytest.mark.slow
def test_an_interrupted_watch_is_logged_and_resumes(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "dualmode")
    with dualmode.Member() as member, member.client() as client, client.watch("a") as events:
        member.kill()
        with pytest.raises(TimeoutError):
            events.next(0.2)
        member.start()
        client.put("a", "b")
        assert events.next(30).text == "b"
    assert any("a watch was interrupted" in record.message for record in caplog.records)


def test_public_objects_have_informative_reprs() -> None:
    member = dualmode.Member()
    client = dualmode.Client("h:1")
    reprs = [
        repr(public)
        for public in (
            client,
            member,
            client.lock("door"),
            client.lease(10),
            dualmode.Put("a", "b"),
            dualmode.Key("a").exists,
        )
    ]
    assert reprs[0] == "<dualmode.Client of http://h:1>"
    assert reprs[1] == f"<dualmode.Member 'default' at {member.url}, not running>"
    assert reprs[2:4] == ["<dualmode.Lock 'door', not held>", "<dualmode.Lease 0 of 10 s, not granted>"]
    assert all('key: "a"' in text for text in reprs[4:])
    member.close()


def test_put_if_missing_with_a_ttl_leaves_a_lease_only_if_it_creates_the_key(url: str) -> None:
    with dualmode.Client(url, namespace=unique("expiring")) as client:
        leases = set(client.leases())
        assert [client.put_if_missing("a", value, ttl=600) for value in "12"] == [True, False]
        found = client.get("a")
        assert (found.text, client.lease_info(found.lease).ttl_seconds) == ("1", 600)
        assert set(client.leases()) - leases == {found.lease}
        with pytest.raises(ValueError, match="cannot be combined"):
            client.put_if_missing("b", "1", lease=found.lease, ttl=600)
