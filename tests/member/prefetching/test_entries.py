"""How far prefetching runs ahead of applying, and which entries may be applied meanwhile."""

from types import SimpleNamespace

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.prefetching import entries
from dualmode.member.prefetching.entries import EntryPrefetches
from dualmode.member.prefetching.prefetcher import Prefetch
from dualmode.member.state import requests
from dualmode.raft import Entry, EntryType

#: Compiled code inlines the limit, and rejects `Replica` as a prefetcher and a store.
pytestmark = pytest.mark.plain


class Replica:
    """A prefetcher and a store in which no key is cached. The test ends the prefetches."""

    def __init__(self):
        self.store = self
        self.applied_index = 0
        self.is_overdue = False
        self.backend = SimpleNamespace(cold_reads=SimpleNamespace(is_overdue=lambda began_at: self.is_overdue))
        #: The prefetches that have targets, by their first one.
        self.started = {}
        self.prefetches = EntryPrefetches(self)

    def targets_of_keys(self, keys):
        return keys

    def start(self, targets, party):
        prefetch = Prefetch(len(targets))
        if targets:
            assert self.started.setdefault(targets[0].decode(), prefetch) is prefetch, "an entry is prefetched twice"
        return prefetch

    def finish(self, names):
        for name in names:
            self.started[name].targets_left = 0


def log_of(*keys):
    """Return entries from index 1 on. Each puts the letters of its string, and an empty string is an empty entry."""

    def data(letters):
        request = pb.TxnRequest(success=[{"request_put": {"key": letter.encode()}} for letter in letters])
        return requests.encode(requests.TXN, request.SerializeToString(), 1) if letters else b""

    return [Entry(EntryType.NORMAL, 1, index, data(letters)) for index, letters in enumerate(keys, 1)]


@pytest.fixture
def replica(monkeypatch):
    monkeypatch.setattr(entries, "AHEAD_TARGETS", 4)
    return Replica()


@pytest.mark.parametrize("step", ["note_appended", "ready"])
@pytest.mark.parametrize(
    ("keys", "started"),
    [("a b c d e", "abcd"), ("ab cd e", "ac"), ("abc def g", "ad"), ("abcdef g", "a"), ("a   b c", "ab")],
)
def test_prefetching_stops_at_the_entry_that_reaches_the_limit(replica, step, keys, started):
    getattr(replica.prefetches, step)(log_of(*keys.split(" ")))
    assert "".join(replica.started) == started


def test_appended_entries_share_the_limit_with_those_that_have_not_been_applied(replica):
    log = log_of("ab", "c", "d", "e", "f", "g", "h")
    for entry in log[:4]:
        replica.prefetches.note_appended([entry])
    assert "".join(replica.started) == "acd"
    replica.applied_index = 1
    replica.prefetches.note_appended(log[4:])
    assert "".join(replica.started) == "acdfg"


def test_entries_are_applied_in_order_up_to_the_first_that_waits(replica):
    log, ready = log_of("a", "b", "c", "d", "e"), replica.prefetches.ready
    assert ready(log) is replica.started["a"]
    replica.finish("bd")
    assert ready(log) is replica.started["a"]
    replica.finish("a")
    assert ready(log) == log[:2]
    replica.finish("c")
    assert ready(log) == log[:4]
    replica.applied_index = 4
    assert ready(log[4:]) is replica.started["e"]


def test_an_overdue_step_starts_only_one_prefetch(replica):
    replica.is_overdue = True
    assert replica.prefetches.ready(log_of("a", "b")) is replica.started["a"]
    assert list(replica.started) == ["a"]


def test_nothing_is_fetched_for_an_applied_entry_a_change_of_members_or_damaged_data(replica):
    applied, other = log_of("a", "b")
    log = [applied, Entry(EntryType.CONF_CHANGE, 1, 2, other.data), Entry(EntryType.NORMAL, 1, 3, b"\xff")]
    replica.applied_index = 1
    assert (replica.prefetches.ready(log), replica.started) == (log, {})
