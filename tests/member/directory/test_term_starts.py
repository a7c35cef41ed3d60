"""Which messages of a leader prove that a committed entry was lost, and which uncommitted writes are saved."""

import json

import pytest

from dualmode.api import etcdserverpb
from dualmode.member.directory import term_starts
from dualmode.member.directory.dropped_writes import NAME, save_dropped_writes
from dualmode.member.directory.raft_node import make_node
from dualmode.raft import ConfState, Entry, HardState, MemoryStorage, Message, MessageType, Snapshot, SnapshotMetadata
from dualmode.raft.log_end import LogEnd


class Rows(dict):
    def bucket_get(self, *row):
        return self.get(row)

    def bucket_put(self, bucket, key, value):
        self[bucket, key] = value


def storage():
    """Return a log of six puts in term 2, of which four are committed."""
    made = MemoryStorage()
    for index in range(1, 7):
        request = etcdserverpb.InternalRaftRequest(ID=index, put={"key": b"k"})
        made.append([Entry(term=2, index=index, data=request.SerializeToString())])
    made.set_hard_state(HardState(3, 0, 4))
    return made


def encoded(*positions):
    rows = Rows()
    for term, index in positions:
        term_starts.note_applied(rows, term, index, previous_term=term - 1)
    return term_starts.read(rows)


def append(index, log_term, *terms, term=9):
    entries = [Entry(term=one, index=at) for at, one in enumerate(terms, index + 1)]
    return Message(MessageType.APPEND, term=term, index=index, log_term=log_term, entries=entries)


def snapshot(context):
    state = Snapshot(b"", SnapshotMetadata(ConfState(), 100, 9))
    return Message(MessageType.SNAPSHOT, term=9, snapshot=state, context=context)


@pytest.mark.parametrize(
    ("message", "is_lost"),
    [
        pytest.param(append(2, 2, 2, 2, 9), False, id="replaces only uncommitted entries"),
        pytest.param(append(2, 2, 2, 9, 9), True, id="replaces the last committed entry"),
        pytest.param(append(1, 1, 1), True, id="has an earlier term before the commit index"),
        pytest.param(snapshot(encoded((2, 50))), True, id="snapshot with an earlier term there"),
        pytest.param(append(3, 9), True, id="has no entries"),
        pytest.param(append(3, 9, term=1), False, id="is outdated"),
        pytest.param(snapshot(encoded((2, 1), (3, 5))), False, id="snapshot of the same log"),
        pytest.param(snapshot(encoded((2, 1), (8, 4), (9, 50))), True, id="snapshot of another log"),
        pytest.param(snapshot(b""), False, id="snapshot from etcd"),
        pytest.param(snapshot(b"malformed"), False, id="unknown context"),
    ],
)
def test_another_term_at_a_committed_index_proves_a_loss(message, is_lost):
    node = make_node(1, storage(), 0, 10, True, lambda _: 0)
    assert term_starts.lacks_committed_entry(message, node) is is_lost


def test_a_store_remembers_the_boundaries_of_its_most_recent_terms():
    positions = [LogEnd(1 + index // 2, index) for index in range(2, 1000)]
    assert list(term_starts.decode(encoded(*positions))) == positions[:-1][-2 * term_starts.MAX_TERMS :]


@pytest.mark.parametrize(("first_replaced", "saved"), [(5, ["5", "6"]), (6, ["6"]), (7, [])])
async def test_uncommitted_writes_that_the_cluster_has_replaced_are_saved(tmp_path, first_replaced, saved):
    await save_dropped_writes(tmp_path, storage(), [LogEnd(2, 1), LogEnd(9, first_replaced)])
    assert [json.loads(line)["ID"] for path in tmp_path.glob(NAME) for line in path.read_text().splitlines()] == saved
