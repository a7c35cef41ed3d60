"""Recipes after a restore that brings back their former keys and leases."""

import shutil
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress

import pytest

import dualmode
from dualmode import Put
from dualmode.embed.member import wait_until
from tests.client.recipes.lasting import unique
from tests.member.restore.commands import run

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("backup", ["empty", "former leases", "present leases"])
def test_a_service_returns_after_a_restore(tmp_path, backup):
    """The TTL is so long that a former key of the registration must be replaced, not waited out."""
    data, saved, handles = tmp_path / "data", tmp_path / "saved", []

    def save():
        member.kill()
        shutil.copytree(data, saved)
        member.start()

    def work(held):
        handles.append(held)
        held.wait_lost()

    with dualmode.Member(data_dir=data, unsafe_no_fsync=False) as member, member.client(timeout=60) as etcd:
        if backup == "empty":
            save()
        with etcd.register("web", "old", ttl=600) as registration, etcd.lead("election", "a", work, ttl=4) as loop:
            wait_until(lambda: bool(handles), 60, "it leads")
            first = handles[0]
            if backup != "empty":
                save()
            if backup == "former leases":
                for lease in etcd.leases():
                    with suppress(dualmode.EtcdError):  # The short lease may have ended during the restart.
                        etcd.revoke_lease(lease)
                    assert etcd.lease_info(lease) is None
                wait_until(lambda: len(handles) > 1, 60, "it leads again")
            assert registration.update("new")
            for number in range(20):  # A watch notices a restore by the lower revision.
                etcd.put("other", str(number))
            member.kill()
            shutil.rmtree(data)
            saved.rename(data)
            member.start()
            if backup == "former leases":
                assert not etcd.transact(first.condition)
            wait_until(lambda: etcd.get("web").text == "new" and registration.is_registered, 60, "it is registered")
            wait_until(lambda: loop.is_leading and bool(etcd.transact(handles[-1].condition)), 60, "it leads")
        assert etcd.get("web") is None


def test_the_recipes_carry_on_through_a_restore_into_the_running_cluster(tmp_path):
    """The snapshot has an item under a lease that the client still renews afterwards."""
    with (
        dualmode.Member() as member,
        ThreadPoolExecutor(8) as pool,
        member.client(timeout=60) as etcd,
        etcd.mirror("config/") as mirror,
        etcd.register("web", "up", ttl=600) as registration,
    ):
        queue, idle = etcd.queue("jobs", ttl=600), etcd.queue("idle", ttl=300)
        queue.put("repeated")
        item, kept = queue.take(), etcd.lock("kept", ttl=600).hold()
        reused_lease = etcd.get_prefix("jobs/queue/line/held/")[0].lease
        etcd.counter("config/n").add()
        etcd.snapshot(tmp_path / "snapshot.db")
        assert item.finish()
        assert etcd.counter("config/n").add() == 2
        assert registration.update("later")
        later, workers = etcd.lock("later", ttl=600).hold(), [pool.submit(idle.take, 120) for _ in range(8)]
        wait_until(lambda: etcd.count("idle/") == 8, 60, "the workers wait")

        run("restore", tmp_path / "snapshot.db", "--apply", "--endpoints", member.url)

        [revived] = etcd.get_prefix("jobs/queue/line/held/")
        assert revived.lease != reused_lease
        etcd.revoke_lease(revived.lease)  # instead of waiting for its TTL
        assert queue.take(0).text == "repeated"
        for number in range(8):
            idle.put(str(number))
        assert len({worker.result().text for worker in workers}) == 8
        assert etcd.transact([kept.condition, later.condition])
        wait_until(lambda: mirror["config/n"].text == "1" and etcd.get("web").text == "later", 60, "both are current")
        assert etcd.counter("config/n").add() == 2


def revive_under_another_lease(etcd, key):
    """Change a key as a restore does that brings it back after its deletion: only its lease differs."""
    etcd.put(key, etcd.get(key).value, lease=etcd.lease(600, keep_alive=False).grant())


def test_a_revived_key_gives_its_former_holder_no_authority(shared_member):
    with shared_member.client(namespace=unique("revived")) as etcd:
        held, queue = etcd.lock("lock", ttl=600).hold(), etcd.queue("jobs", ttl=600)
        queue.put("item")
        item = queue.take()
        assert etcd.transact([held.condition, item.condition])
        revive_under_another_lease(etcd, held.key)
        revive_under_another_lease(etcd, etcd.get_prefix("jobs/queue/line/held/")[0].key)
        assert not etcd.transact(held.condition)
        assert not item.finish()


def test_a_waiter_and_a_holder_do_not_take_a_revived_key_for_their_own(shared_member):
    with shared_member.client(namespace=unique("revived")) as etcd, ThreadPoolExecutor(1) as pool:
        first = etcd.lock("lock", ttl=600).hold()
        waiter = pool.submit(etcd.lock("lock", ttl=600).hold, 60)
        wait_until(lambda: etcd.count("lock/") == 2, 60, "it waits")
        revive_under_another_lease(etcd, next(kv.key for kv in etcd.get_prefix("lock/") if kv.key != first.key))
        first.release()
        assert waiter.exception().code == dualmode.Code.NOT_FOUND
        held = etcd.lock("other", ttl=3).hold()
        revive_under_another_lease(etcd, held.key)
        assert held.wait_lost(30)


def lose_all_but(snapshot, member, data):
    """Replace a member's data with a snapshot, whose leases keep their IDs, as after a total loss."""
    with member.client() as etcd:
        [own] = etcd.members()
    member.kill()
    shutil.rmtree(data)
    flags = (f"--initial-cluster={own.name}={own.peer_urls[0]}", f"--initial-advertise-peer-urls={own.peer_urls[0]}")
    run("backup", "restore", snapshot, f"--data-dir={data}", f"--name={own.name}", *flags)
    member.start()


def test_a_holder_reads_its_key_as_soon_as_its_watch_reports_a_restore(tmp_path):
    """Its next periodic read, and its next renewal, are 200 s away."""
    with dualmode.Member(data_dir=tmp_path / "data") as member, member.client(timeout=60) as etcd:
        kept = etcd.lock("kept", ttl=600).hold()
        etcd.snapshot(tmp_path / "snapshot.db")
        lost = etcd.lock("lost", ttl=600).hold()
        lose_all_but(tmp_path / "snapshot.db", member, tmp_path / "data")
        assert lost.wait_lost(60)
        assert kept.is_held


@pytest.mark.parametrize("change", ["a held item returns under its lease", "its place is gone"])
def test_a_worker_that_sleeps_behind_its_own_client_notices_a_restore(tmp_path, change):
    """A total loss makes these changes, because leases keep their IDs. Here the snapshot has them already."""
    line, waiting = "jobs/queue/line/", []
    with dualmode.Member() as member, ThreadPoolExecutor(8) as pool, member.client(timeout=60) as etcd:
        for count in range(1, 9):
            waiting.append(pool.submit(etcd.queue("jobs", ttl=15).take, 120))
            wait_until(lambda count=count: etcd.count(f"{line}idle/") == count, 60, "the worker waits")
        last = etcd.get_prefix(f"{line}idle/")[0]
        if change == "its place is gone":
            etcd.delete(last.key)
        else:
            item = [Put(f"{line}items/1", ""), Put("jobs/queue/values/1", "stranded")]
            etcd.transact(then=[*item, Put(f"{line}held/1", "", lease=last.lease)])
        etcd.snapshot(tmp_path / "snapshot.db")
        run("restore", tmp_path / "snapshot.db", "--apply", "--endpoints", member.url)
        if change == "its place is gone":
            wait_until(lambda: etcd.count(f"{line}idle/") == 8, 30, "the worker has joined again")
        else:
            assert next(as_completed(waiting, 30)).result().text == "stranded"
