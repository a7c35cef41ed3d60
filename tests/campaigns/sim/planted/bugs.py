"""The bugs that show that the simulation's checks work. A fixed bug gets a direct test instead of an entry here."""

from __future__ import annotations

from typing import Final

from tests.campaigns.sim.planted.planting import Bug

#: This many consecutive seeds are expected to find each of `BUGS`.
SEEDS: Final = 30

#: One bug for each invariant.
BUGS: Final = (
    # Reads are linearizable.
    Bug(
        "reads-skip-the-read-index",
        "member/replica/replica.py",
        "pending.can_read_now = node.leader",
        "pending.can_read_now = True or node.leader",
    ),
    # A write is applied at most once, and never after it has failed.
    Bug("forwarded-write-outlives-its-term", "raft/follower.py", "term=core.term, entries=entries", "entries=entries"),
    # A vote is synced before it is cast.
    Bug(
        "vote-is-not-synced",
        "member/replica/log_writer.py",
        "if not self._fsync:",
        "if not self._fsync or not write.entries:",
    ),
    # An entry is synced before it is acknowledged.
    Bug(
        "acknowledgement-joins-a-running-sync",
        "member/replica/log_writer.py",
        "self._queue.append(write)",
        "if self._queue: self._queue[0].responses += write.responses; write.responses = []\n"
        "        self._queue.append(write)",
    ),
    # A crash keeps what was synced.
    Bug("data-directory-is-not-synced", "datadir.py", "sync_directory(path.absolute().parent)", "pass"),
    # A snapshot of a store's files has no row of its sender's own, and is durable before the log records it.
    Bug(
        "store-files-lack-the-receivers-log-snapshot",
        "member/snapshots/store_files.py",
        "LogSnapshot(index, term, conf_state).write(store)",
        "pass",
    ),
    Bug("store-files-are-not-synced", "storage/file_archive.py", "platform.sync_file(file.fileno())", "pass"),
    # A watch receives every event.
    Bug(
        "watch-skips-all-but-the-first-change",
        "member/watch/delivery.py",
        "for change in commit.changes:",
        "for change in commit.changes[:1]:",
    ),
    # A lease never expires early.
    Bug(
        "keep-alive-extends-nothing",
        "member/lease/lessor.py",
        "max(lease.expiry, now + lease.ttl_seconds)",
        "lease.expiry",
    ),
    # A keep-alive reports the TTL of the lease that has the ID now.
    Bug(
        "keep-alive-reaches-an-earlier-lease",
        "member/lease/service.py",
        "0 if self._leader.may_be_replaced(lease_id) else ",
        "",
    ),
    # A lease does expire.
    Bug(
        "leases-expire-20-seconds-late",
        "member/lease/expiry.py",
        "while self._lessor.has_expired(self._now()):",
        "while self._lessor.has_expired(self._now() - 20):",
    ),
    # A lock has one holder.
    Bug(
        "lock-ignores-earlier-contenders",
        "api/concurrency.py",
        "max_create_revision=create_revision - 1,",
        "max_create_revision=1,",
    ),
    # A healthy cluster fails no request.
    Bug(
        "half-of-all-writes-fail-after-a-leader-change",
        "member/replica/pending_requests.py",
        "if kind in requests.NEEDS_SPACE:",
        "if kind in requests.NEEDS_SPACE:\n"
        "            if self._counters.leader_changes > 1 and request_id % 2: raise errors.TIMEOUT",
    ),
    # A stalled disk delays no keep-alive.
    Bug(
        "renewal-waits-for-the-leaders-disk",
        "member/lease/cluster_leader.py",
        "pending.wait_for_quorum",
        "pending.wait_until_readable",
    ),
    # No result depends on a prefetch.
    Bug(
        "prefetched-record-counts-as-the-newest",
        "member/prefetching/prefetcher.py",
        "job.backend.cold_reads.keep(job.records)",
        "for kv in job.records.values(): self.store._heads.remember(b'K' + kv[2 : 2 + kv[1]], kv)",
    ),
    # A full log holds up no entry that is already in it.
    Bug(
        "full-log-strands-a-prefetched-entry",
        "member/replica/replica.py",
        " or (self._log_writer.is_disk_full and self.node.has_ready())",
        "",
    ),
    # No event-loop iteration grows with the data.
    Bug("apply-batch-has-no-budget", "member/replica/applying.py", "begin_batch(applier.budget)", "begin_batch()"),
)
