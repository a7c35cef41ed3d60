"""Registrations and leader loops after a restore that brings back their former keys and leases."""

import shutil
from contextlib import suppress

import pytest

import dualmode
from dualmode.embed.member import wait_until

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
