"""The list of authors follows a member's data through restarts, snapshots, conversions and restores."""

import shutil
from contextlib import closing
from dataclasses import replace

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.api.maintenance_fields import AUTHOR, encode_field, field_in
from dualmode.member.directory import store_directories
from dualmode.member.directory.open_member import open_member
from dualmode.member.offline.exporting import export_member, write_database
from dualmode.member.offline.restoring import RestorePlan, restore_snapshot
from dualmode.peer.codec import decode_message, encode_message
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.storage import authors
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.load import EtcdMeta
from dualmode.storage.mvcc.store import Store
from tests.member.harness import BOOTSTRAP, running_member, submit
from tests.member.restore.stores import stage
from tests.member.snapshots.sending import make_snapshot, with_index

pytestmark = pytest.mark.slow


async def put(member):
    """Write a key, and return the author of that revision."""
    await submit(member, pb.PutRequest(key=b"a", value=b"1"))
    return authors.author_of(authors.read(member.store), member.store.revision)


async def put_in(directory):
    async with running_member(directory) as member:
        return await put(member)


def item_of(file):
    with open_mapped(file) as mapped:
        return EtcdMeta.read(mapped.bbolt).authors


async def test_two_copies_name_different_authors_for_the_same_write_in_the_same_term(tmp_path):
    first = await put_in(tmp_path / "original")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    assert len({0, first, await put_in(tmp_path / "original"), await put_in(tmp_path / "copy")}) == 4


async def test_a_member_that_catches_up_by_a_database_gets_the_list_which_etcd_would_not_keep(tmp_path):
    async with running_member(tmp_path / "leader") as leader, running_member(tmp_path / "follower") as follower:
        assert await put(leader)
        sent = await make_snapshot(leader, tmp_path / "db")
        assert not item_of(tmp_path / "db")
        message = decode_message(encode_message(replace(sent, snapshot=with_index(sent, 1000).snapshot)))
        await follower.snapshots.receiver._load(message, tmp_path / "db")
        with closing(Backend.open(store_directories.incoming(tmp_path / "follower" / "member", 1000))) as backend:
            assert authors.read(Store(backend)) == authors.read(leader.store)


async def test_an_export_names_the_author_of_entries_that_only_the_log_has(tmp_path):
    await put_in(tmp_path / "data")
    shutil.copytree(tmp_path / "data/member/store", tmp_path / "earlier store")
    author = await put_in(tmp_path / "data")
    shutil.rmtree(tmp_path / "data/member/store")
    (tmp_path / "earlier store").rename(tmp_path / "data/member/store")
    export_member(tmp_path / "data/member", tmp_path / "data/member/wal", tmp_path / "db", lambda *_: None)
    named = authors.decode(item_of(tmp_path / "db"))
    assert [authors.author_of(named, revision) for revision in (3, 4)] == [author, 0]


async def test_a_restored_member_passes_on_the_item_of_its_snapshot_as_etcd_does(tmp_path):
    author, member_dir = await put_in(tmp_path / "data"), tmp_path / "restored/member"
    export_member(tmp_path / "data/member", tmp_path / "data/member/wal", tmp_path / "db", lambda *_: None)
    urls = BOOTSTRAP.members["default"]
    restore_snapshot(tmp_path / "db", RestorePlan(member_dir.parent, "default", {"default": urls}, "token", urls))
    assert await put_in(member_dir.parent) not in (0, author)
    with closing(open_member(member_dir, member_dir / "wal", BOOTSTRAP)) as opened:
        assert authors.author_of(authors.read(opened.store), 2) == author
        write_database(opened, tmp_path / "for etcd", lambda *_: None, is_snapshot=False)
    assert item_of(tmp_path / "for etcd") == item_of(tmp_path / "db") != b""


async def test_status_names_the_author_of_a_revision_that_the_member_has(tmp_path):
    async with running_member(tmp_path) as member:
        author, found = await put(member), []
        for request in (b"", *(encode_field(AUTHOR, revision) for revision in (2, 3))):
            member.services.maintenance.status(reply := AwaitableReply(), request)
            found.append(field_in(pb.StatusResponse.FromString(await reply.result()), AUTHOR))
    assert found == [0, author, 0]


async def test_a_switch_keeps_the_replaced_authors_without_their_revisions(tmp_path):
    earlier = await put_in(tmp_path)
    async with running_member(tmp_path) as member:
        leader = await put(member)
        await submit(member, await stage(member))
        assert await put(member) == leader != 0
        named = authors.read(member.store)
        assert earlier in {author.id for author in named}
        assert not {earlier, leader} & {authors.author_of(named, one) for one in (2, 3, member.store.revision - 1)}
