"""The leased keys that change while a store is staged, on a member without listeners."""

from contextlib import closing
from unittest.mock import patch

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.directory import store_directories, store_switch
from dualmode.member.restore import carrier, leased_keys, staging
from dualmode.member.state import restores
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.budget import DEFAULT_BUDGET
from dualmode.storage.mvcc.store import Store
from tests.member.harness import running_member, submit
from tests.member.restore.stores import Request, stage


async def put_leased(member, *keys, value=b""):
    if not member.lessor.has(7):
        await submit(member, pb.LeaseGrantRequest(ID=7, TTL=600))
    for key in keys:
        await submit(member, pb.PutRequest(key=key, value=value, lease=7))


def leased(member):
    return [kv for kv in member.store.select(b"\0", b"\0") if keyvalue.lease_of(kv)]


@pytest.fixture
def examined(monkeypatch):
    """The keys that each switch has had to examine, or None for all."""
    found, carry_keys = [], store_switch.carry_keys

    def observe(source, staged, salt, changed, on_batch):
        found.append(changed)
        return carry_keys(source, staged, salt, changed, on_batch)

    monkeypatch.setattr(store_switch, "carry_keys", observe)
    return found


async def test_the_switch_copies_only_the_leased_keys_that_have_changed(tmp_path, examined):
    async with running_member(tmp_path) as member:
        await put_leased(member, b"same", b"changed", b"deleted", b"detached")
        await submit(member, pb.PutRequest(key=b"attached"))
        switch = await stage(member, keeps_leases=True)
        await put_leased(member, b"attached", b"changed", b"created", value=b"later")
        await submit(member, pb.DeleteRangeRequest(key=b"deleted"))
        for key in (b"detached", b"unleased", b"unleased"):
            await submit(member, pb.PutRequest(key=key))
        before = leased(member)
        await submit(member, switch)
        assert leased(member) == before
        assert member.store.keys(b"\0", b"\0") == [b"a", b"attached", b"changed", b"created", b"same"]
        assert examined == [{b"attached", b"changed", b"created", b"deleted", b"detached"}]
        assert not any(isinstance(one, carrier.Carrier) for one in member.store.listeners)


async def test_a_deletion_that_is_applied_in_steps_is_noticed(tmp_path):
    keys = [b"key/%d" % number for number in range(DEFAULT_BUDGET.keys + 50)]
    async with running_member(tmp_path) as member:
        await put_leased(member, *keys)
        switch = await stage(member, keeps_leases=True)
        await submit(member, pb.DeleteRangeRequest(key=b"key/", range_end=b"key0"))
        await submit(member, switch)
        assert not leased(member)


async def test_a_revision_whose_first_pages_precede_the_copying_is_examined_completely(tmp_path):
    keys = [b"key/%d" % number for number in range(3 * DEFAULT_BUDGET.keys)]
    late = []

    class Opener:
        """A listener that creates a carrier after the first page, as if its first round had begun then."""

        on_change = on_published = lambda *_: None

        def on_staged(self, page):
            if not late:
                late.append(carrier.Carrier(member.store, Request(), None, 0, None))
                member.store.listeners.remove(late[0])
                late[0].changed = set()
            else:
                late[0].on_staged(page)

    async with running_member(tmp_path) as member:
        await put_leased(member, *keys)
        member.store.listeners.append(Opener())
        await submit(member, pb.LeaseRevokeRequest(ID=7))
        late[0].on_published()
        assert late[0].changed is None
        late[0].changed = set()
        late[0].on_published()
        assert late[0].changed == set()


async def test_a_member_catches_up_before_it_agrees_to_the_switch(tmp_path, monkeypatch, examined):
    monkeypatch.setattr(carrier, "FEW_KEYS", 0)
    monkeypatch.setattr(staging, "_CATCH_UP_SECONDS", 60)
    async with running_member(tmp_path) as member:
        switch = await stage(member, keeps_leases=True)
        await put_leased(member, b"later")
        assert (await member.restoring.staging.step(switch)).is_staged
        await submit(member, switch)
        assert (len(leased(member)), examined) == (1, [set()])


@pytest.mark.parametrize("keeps_leases", [True, False])
async def test_a_switch_after_a_restart_examines_all_keys(tmp_path, keeps_leases):
    async with running_member(tmp_path) as member:
        await put_leased(member, b"same", b"deleted")
        switch = await stage(member, keeps_leases=True)
        await submit(member, pb.DeleteRangeRequest(key=b"deleted"))
        await put_leased(member, b"created")
    async with running_member(tmp_path) as member:
        switch.keeps_leases = keeps_leases
        await submit(member, switch)
        assert member.store.keys(b"\0", b"\0") == [b"a", *[b"created", b"same"] * keeps_leases]
        assert member.lessor.has(7) == keeps_leases


async def test_a_switch_after_a_snapshot_examines_all_keys(tmp_path, examined):
    async with running_member(tmp_path) as member:
        switch = await stage(member, keeps_leases=True)
        member.store.replace_backend(member.store.backend)
        await submit(member, switch)
        assert examined == [None]


async def test_a_store_whose_switch_a_crash_has_interrupted_is_not_copied_to_again(tmp_path):
    async with running_member(tmp_path) as member:
        await put_leased(member, b"lock")
        switch = await stage(member)
        switch.keeps_leases = True
        staged = store_directories.staged(tmp_path / "member", switch.id)
        with patch.object(store_directories, "take", side_effect=OSError), pytest.raises(OSError, match=r"^$"):
            store_switch.StoreSwitch(member.store, switch, 99, 2).run()
        await put_leased(member, b"earlier")  # The old store is back before the entry, and has other keys then.
        await _poll(member.restoring.staging.step, member)
        with closing(Backend.open(staged)) as backend:
            assert Store(backend).keys(b"\0", b"\0") == [b"a", b"lock"]


async def test_leased_keys_that_exceed_the_quota_with_the_state_prevent_the_switch(tmp_path):
    async with running_member(tmp_path) as member:
        await put_leased(member, b"large", value=bytes(2000))
        member.restoring.staging._quota_bytes = 2050  # Either state fits alone.
        with pytest.raises(AssertionError, match=r"keys of the running leases, .* raise --quota-backend-bytes"):
            await stage(member, keeps_leases=True)


@pytest.mark.parametrize("is_staged", [False, True], ids=["loading", "copying"])
async def test_staging_stops_before_the_reserve(tmp_path, monkeypatch, is_staged):
    async with running_member(tmp_path) as member:
        await put_leased(member, b"large", value=bytes(2000))
        if is_staged:
            await stage(member)
        monkeypatch.setattr(member.replica.free_space, "spare_bytes", lambda: 1000)
        step = member.restoring.staging.step
        with pytest.raises(AssertionError, match="would become nearly full"):
            await (_poll(step, member) if is_staged else stage(member))


async def _poll(step, member):
    request = restores.begun(member.store)
    request.action, request.keeps_leases = Request.UPLOAD, True
    while not (progress := await step(request)).is_staged:
        assert not progress.error, progress.error


async def test_the_leased_keys_are_listed_in_pages(tmp_path, monkeypatch):
    monkeypatch.setattr(leased_keys, "PAGE_KEYS", 2)
    async with running_member(tmp_path) as member:
        await put_leased(member, b"b", b"c", b"d")
        await submit(member, pb.PutRequest(key=b"unleased"))
        first = await member.restoring.staging.list_leased(b"")
        await put_leased(member, b"e")
        second = await member.restoring.staging.list_leased(first.next_position)
        found = [(one.key, one.mod_revision) for one in (*first.leased_keys, *second.leased_keys)]
        assert (found, second.next_position) == ([(b"b", 2), (b"c", 3), (b"d", 4), (b"e", 6)], b"")
