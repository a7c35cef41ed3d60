"""A store's own files become the same store as a converted snapshot, or are refused."""

import errno
import gc
import os
import shutil
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from random import Random

import pytest

from dualmode.errors import NoSpaceError, StorageError
from dualmode.member.directory import store_directories, term_starts
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.snapshots import store_files
from dualmode.member.snapshots.conf_state import encode_conf_state
from dualmode.member.snapshots.receiver import make_incoming, make_incoming_from_files
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.member import Member
from dualmode.raft import ConfState, Message, MessageType
from dualmode.runtime import platform
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.layout import END
from dualmode.storage.mvcc import keyvalue, rows
from dualmode.storage.mvcc.store import Store
from dualmode.storage.mvcc.verification import verify_keys
from tests.storage.archives import unpack
from tests.storage.engines.writing import delete_range, put_rows

pytestmark = pytest.mark.rocksdb
TERM = 3


class Leader:
    """A store with small and large values, deletions, members and rows of its own, and a receiver's directory."""

    def __init__(self, directory, stack):
        self._directory, self._stack, self._images, self.rng = directory, stack, 0, Random(1)
        self.backend = stack.enter_context(closing(Backend.open(directory / "leader")))
        self.store, self.member_dir = Store(self.backend), directory / "member"
        self.member_dir.mkdir()
        self.apply(lambda store: Membership(store).put(Member(1, ("http://a:1",), "a")))
        self.apply(lambda store: store.bucket_put(b"auth", b"authRevision", (7).to_bytes(8)))
        self.apply(lambda store: term_starts.note_applied(store, TERM, 1, 0))
        self.apply(LogSnapshot(2, TERM, ConfState((1,))).write)
        self.apply(lambda store: store.bucket_put(b"dualmode", b"about the leader", b""))
        for size_bytes in (0, 10, 3000, 20_000) * 3:
            self.put(b"k%d" % self.rng.randrange(8), size_bytes)
        self.apply(lambda store: store.delete_range(b"k0", b"k2"))

    def apply(self, write):
        self.store.begin_batch()
        write(self.store)
        self.store.end_batch(self.store.applied_index + 1, TERM)

    def put(self, key, size_bytes):
        self.apply(lambda store: store.put(key, self.rng.randbytes(size_bytes)))

    def message(self):
        membership = Membership(self.store)
        snapshot = store_files.describe(self.store, membership, membership.conf_state())
        return Message(MessageType.SNAPSHOT, term=TERM, snapshot=snapshot, context=term_starts.read(self.store))

    def image(self):
        """Return a new image as it has arrived at the receiver."""
        self._images += 1
        image, received = (self._directory / f"{name}-{self._images}" for name in ("image", "received"))
        store_files.make_image(self.backend, image, self._stack)
        unpack(received, b"".join(store_files.read_image(image, self.backend.directory, lambda: True)))
        return received

    def adopt(self, image, message=None):
        """Return the message that the receiver passes to Raft."""
        return make_incoming_from_files(self.member_dir, message or self.message(), image, self.backend)

    def incoming(self, message):
        return closing(Backend.open(store_directories.incoming(self.member_dir, message.snapshot.metadata.index)))

    def assert_refused(self, image, match, message=None):
        with pytest.raises(StorageError, match=match) as caught:
            self.adopt(image, message)
        assert "empty data directory" not in str(caught.value), "the receiver's own data is intact"
        assert os.listdir(self.member_dir) == []


@pytest.fixture
def leader(tmp_path):
    with ExitStack() as stack:
        yield Leader(tmp_path, stack)


def test_the_files_become_the_rows_that_a_converted_snapshot_does(leader, tmp_path):
    message = leader.message()
    assert leader.adopt(leader.image()) == message
    with closing(leader.backend.view(rows.RECORDS)) as view, (tmp_path / "db").open("w+b") as file:
        dump(view, encode_conf_state(message.snapshot.metadata.conf_state), Writer(file), readable_by=None)
    make_incoming(tmp_path, message.snapshot, tmp_path / "db", message.context)
    converted = Backend.open(store_directories.incoming(tmp_path, leader.store.applied_index))
    with closing(converted), leader.incoming(message) as adopted:
        assert dict(adopted.scan(b"", END)) == dict(converted.scan(b"", END))
        leader.backend = converted
        assert leader.adopt(leader.image(), message) == message, "a converted store can be sent on"


def test_raft_gets_the_position_and_members_of_the_files_rather_than_of_the_earlier_message(leader):
    earlier = leader.message()
    leader.apply(lambda store: Membership(store).put(Member(2, ("http://b:1",), "b", is_learner=True)))
    message = leader.adopt(leader.image(), earlier)
    assert message == leader.message()
    with leader.incoming(message) as backend:
        assert LogSnapshot.read(Store(backend)) == LogSnapshot(leader.store.applied_index, TERM, ConfState((1,), (2,)))


def test_files_before_the_message_or_from_a_later_term_are_refused(leader):
    image = leader.image()
    leader.put(b"later", 1)
    leader.assert_refused(image, "before its snapshot")
    deposed = leader.message()
    deposed.term -= 1
    leader.assert_refused(leader.image(), "led in term 2", deposed)


def test_an_unfinished_compaction_continues_and_an_unpublished_revision_is_dropped(leader):
    leader.apply(lambda store: store.compact(store.revision))
    assert not leader.store.compaction_step(1)
    above = leader.store.revision + 1
    staged = {rows.revision_row(above, 0): keyvalue.encode_tombstone(b"k"), rows.history_row(b"k", above, 0): b""}
    put_rows(leader.backend, staged)
    with leader.incoming(leader.adopt(leader.image())) as backend:
        copy = Store(backend)
        assert not staged.keys() & dict(backend.scan(b"", END)).keys()
        for store in (copy, leader.store):
            while not store.compaction_step(100):
                pass
        assert (copy.state, copy.hash_by_revision(0)) == (leader.store.state, leader.store.hash_by_revision(0))


def test_a_missing_digest_is_completed(leader):
    delete_range(leader.backend, rows.DIGEST, rows.DIGEST + b"\0")
    with leader.incoming(leader.adopt(leader.image())) as backend:
        digest = Store(backend).digest
        assert (digest.is_complete, digest.value) == (True, leader.store.digest.value)


@pytest.mark.parametrize("name", ["CORRUPT", "rows.sqlite", "000099.log", "OPTIONS-000001", "IDENTITY"])
def test_any_other_file_is_refused(leader, name):
    image = leader.image()
    (image / name).touch()
    leader.assert_refused(image, "not those of a store")


def test_another_format_or_engine_is_refused(leader, tmp_path):
    image = leader.image()
    (image / store_files.FORMAT_FILE).write_text("dualmode 0.1.0, rocksdb 1.0.0")
    leader.assert_refused(image, "have the format 'dualmode 0.1.0")
    with closing(Backend.open(tmp_path / "sqlite", new_engine="sqlite")) as own:
        assert store_files.format_of(own) == ""
        with pytest.raises(StorageError, match="have the format"):
            make_incoming_from_files(leader.member_dir, leader.message(), leader.image(), own)


@pytest.mark.parametrize("pattern", ["CURRENT", "MANIFEST-*", "*.sst", "FORMAT"])
def test_a_missing_file_is_refused(leader, pattern):
    image = leader.image()
    max(image.glob(pattern), key=lambda path: path.stat().st_size).unlink()
    leader.assert_refused(image, None)


@pytest.mark.parametrize("prefix", [rows.REVISION, rows.HISTORY, rows.HEAD])
def test_a_row_that_the_leader_has_lost_is_noticed(leader, prefix):
    [(row, _)] = leader.backend.rows(prefix, prefix + b"\xff", 1)
    delete_range(leader.backend, row, row + b"\0")
    leader.assert_refused(leader.image(), "files are damaged")


@pytest.mark.parametrize("size_bytes", [10, 3000])
def test_a_value_that_was_damaged_before_the_leader_wrote_it_is_noticed(leader, size_bytes):
    leader.put(b"victim", size_bytes)
    row = rows.revision_row(leader.store.revision, 0)
    record = leader.backend.get(row)
    put_rows(leader.backend, {row: record[:-1] + bytes([record[-1] ^ 1])})
    leader.assert_refused(leader.image(), "with their newest record")


@pytest.mark.plain
def test_the_check_of_the_keys_never_seeks_to_a_deleted_one(leader):
    """Each such seek steps over all later deleted keys, so that 8,000 of them would take a quarter of a minute."""
    with closing(leader.backend.view(rows.RECORDS)) as view:
        found = []

        class Recording:
            rows = view.rows

            def get(self, row):
                found.append(view.get(row))
                return found[-1]

        assert leader.store.state.record_count > len(view.rows(rows.HEAD, rows.HEAD_END))
        verify_keys(Recording(), lambda: None)
    assert None not in found


def flip(path, offset):
    content = bytearray(path.read_bytes())
    content[offset] ^= 0x10
    path.write_bytes(content)


def test_intact_files_are_accepted_right_after_damaged_ones(leader):
    """The error refers to a cursor, which holds RocksDB's lock on the path. A member rarely collects garbage."""
    damaged = leader.image()
    blobs = max(damaged.glob("*.blob"), key=lambda path: path.stat().st_size)
    for offset in range(1000, blobs.stat().st_size, 10_000):
        flip(blobs, offset)
    gc.disable()
    try:
        with suppress(StorageError):
            leader.adopt(damaged)
            pytest.fail("the damage was installed")
        assert leader.adopt(leader.image()) == leader.message()
    finally:
        gc.enable()


def test_the_error_of_a_failed_load_keeps_no_deleted_file_open(leader, tmp_path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    snapshot = leader.message().snapshot
    with closing(leader.backend.view(rows.RECORDS)) as view, (tmp_path / "db").open("w+b") as file:
        dump(view, encode_conf_state(snapshot.metadata.conf_state), Writer(file), readable_by=None)
    monkeypatch.setattr(platform, "sync_data", fail)
    with pytest.raises(NoSpaceError) as kept:
        make_incoming(leader.member_dir, snapshot, tmp_path / "db")
    paths = [os.path.realpath(link) for link in Path("/proc/self/fd").iterdir()]
    assert not [path for path in paths if path.startswith(str(leader.member_dir))], kept


@pytest.mark.parametrize("is_loaded", [False, True])
def test_damage_under_a_range_deletion_is_noticed(leader, is_loaded):
    """No scan reads those blocks, but the compaction that drops them does, and would stop both members."""
    hidden = {b"O%03d" % number: leader.rng.randbytes(1000) for number in range(500)}
    if is_loaded:  # A restore, a conversion and a received database write their table files that way.
        leader.backend.load([hidden.items()])
    else:
        put_rows(leader.backend, hidden)
    leader.backend.flush()
    delete_range(leader.backend, b"O", b"P")
    image = leader.image()
    table = max(image.glob("*.sst"), key=lambda path: path.stat().st_size)
    assert table.stat().st_size > 500_000, "the deleted rows are still there"
    intact = shutil.copytree(image, image.with_name("intact"))
    flip(table, 250_000)
    leader.assert_refused(image, "the table file cannot be read")
    assert leader.adopt(intact) == leader.message()


@pytest.mark.full
def test_a_flipped_bit_in_any_file_is_refused_or_has_no_effect(leader, tmp_path):
    """The damage is on the leader's disk, so the checksums of the transfer do not show it."""
    leader.backend.flush()
    leader.apply(lambda store: store.compact(store.revision - 3))
    leader.store.compaction_step(1000)
    message, intact, refusals = leader.message(), leader.image(), 0

    def rows_after(image):
        with leader.incoming(leader.adopt(image, message)) as backend:
            try:
                backend.compact(b"", END)
                backend.flush()
                found = dict(backend.scan(b"", END))
                assert backend.get_many(list(found)) == list(found.values())
            except StorageError as error:
                pytest.fail(f"damage was installed: {error}")
        shutil.rmtree(backend.directory)
        return found

    expected = rows_after(shutil.copytree(intact, tmp_path / "damaged"))
    for path in sorted(intact.iterdir()):
        size_bytes = path.stat().st_size
        for offset in {*range(0, size_bytes, size_bytes // 12 + 1), *range(size_bytes)[-600::50]}:
            shutil.rmtree(tmp_path / "damaged", ignore_errors=True)
            flip(shutil.copytree(intact, tmp_path / "damaged") / path.name, offset)
            try:
                assert rows_after(tmp_path / "damaged") == expected, (path.name, offset)
            except StorageError:
                refusals += 1
    assert refusals > 50


@pytest.mark.slow
def test_an_image_is_complete_although_flushes_and_compactions_replace_files_meanwhile(leader, monkeypatch):
    """The files are replaced after they have been listed, and before the first of them is linked."""
    link, replacements = os.link, [None] * 3

    def replace_and_link(source, target):
        if replacements:
            replacements.pop()
            leader.put(b"k5", 20_000)
            leader.backend.compact(b"", END)
        link(source, target)

    monkeypatch.setattr(os, "link", replace_and_link)
    earlier = leader.message()
    message = leader.adopt(leader.image(), earlier)
    assert (replacements, message) == ([], leader.message())
    with leader.incoming(message) as backend:
        assert Store(backend).hash_by_revision(0) == leader.store.hash_by_revision(0)
