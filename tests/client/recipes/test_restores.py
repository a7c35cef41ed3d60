"""Recipes after a restore that brings back their former keys and leases."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import dualmode
from dualmode.embed.member import wait_until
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
    """The snapshot has an item and a worker's place under a lease that the client still renews afterwards."""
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
        etcd.put("jobs/queue/line/idle/f", "", lease=etcd.get_prefix("jobs/queue/line/held/")[0].lease)
        etcd.counter("config/n").add()
        etcd.snapshot(tmp_path / "snapshot.db")
        assert item.finish()
        assert etcd.counter("config/n").add() == 2
        assert registration.update("later")
        lost, workers = etcd.lock("lost", ttl=3).hold(), [pool.submit(idle.take, 120) for _ in range(8)]
        wait_until(lambda: etcd.count("idle/") == 8, 60, "the workers wait")

        run("restore", tmp_path / "snapshot.db", "--apply", "--endpoints", member.url)

        assert queue.take(0).text == "repeated"
        for number in range(8):
            idle.put(str(number))
        assert len({worker.result().text for worker in workers}) == 8
        assert (lost.wait_lost(60), etcd.transact(kept.condition).succeeded) == (True, True)
        wait_until(lambda: mirror["config/n"].text == "1" and etcd.get("web").text == "later", 60, "both are current")
        assert etcd.counter("config/n").add() == 2
