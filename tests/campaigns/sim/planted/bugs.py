"""The consistency and liveness bugs of the changelog and the git history, each as the reversal of its fix.

Where the code has been rewritten since, the replacement restores the wrong behaviour rather than the old text.

Some fixes have no entry, because no mode can show their bugs. These need a real etcd member (entries that crash etcd or
make it diverge), RocksDB's own behaviour, TLS, grpcio, a measure of memory, or the Python client's threads and forks.
Nor does a mode read the advice in a log, take scheduled backups, or send hundreds of megabytes on one connection.
"""

from __future__ import annotations

from typing import Final

from tests.campaigns.sim.planted.planting import Bug
from tests.campaigns.sim.planted.recipe_bugs import RECIPE_BUGS

_REPLICA: Final = "member/replica/replica.py"
_LOG_WRITER: Final = "member/replica/log_writer.py"
_DECISION: Final = "member/unattended/decision.py"
_LEASE_SERVICE: Final = "member/lease/service.py"

_RARE: Final = "more than 1,000 seeds did not expose it"
_NEEDS_ETCDS_ORDER: Final = "only etcd reorders the confirmation of a watch and the other responses"

#: Bugs that dualmode never had. They make no response wrong, so only the checks of errors and delays can find them.
INVENTED_BUGS: Final = (
    Bug(
        "every-write-is-refused",
        "member/replica/pending_requests.py",
        "if len(data) > self._max_request_bytes:",
        "if kind in requests.NEEDS_SPACE: raise errors.LEADER_CHANGED\n        if len(data) > self._max_request_bytes:",
    ),
    Bug(
        "half-of-all-writes-fail-after-a-leader-change",
        "member/replica/pending_requests.py",
        "if kind in requests.NEEDS_SPACE:",
        "if kind in requests.NEEDS_SPACE:\n"
        "            if self._counters.leader_changes > 1 and request_id % 2: raise errors.TIMEOUT",
    ),
    Bug(
        "leases-expire-20-seconds-late",
        "member/lease/expiry.py",
        "while self._lessor.has_expired(self._now()):",
        "while self._lessor.has_expired(self._now() - 20):",
    ),
)

#: Bugs that dualmode never had, and that only seeds with single-key watches or the final checks can find.
UNNOTICED_BUGS: Final = (
    Bug(
        "large-revisions-skip-single-key-watches",
        "member/watch/index.py",
        "(self._ranges.values(), self._keys.values())",
        "(self._ranges.values(),)",
    ),
    Bug(
        "compacted-watch-is-never-refunded",
        "member/watch/hub.py",
        "if stream.account is not None:\n            stream.account.standing.change(-",
        "if stream.account is not None and not watcher.is_ended:\n            stream.account.standing.change(-",
        mode="program",
    ),
    Bug(
        "cancelled-proxy-response-is-never-refunded",
        "proxy/forwarding/response_credit.py",
        "self._hold(claim)",
        "pass",
        mode="program",
    ),
    Bug("failed-revocation-stays-in-flight", "member/lease/expiry.py", 'self.reply(b"")', "self._wake.set()"),
)

#: Bugs that dualmode never had, in which a member acknowledges, votes or completes a write before its sync has ended.
SYNC_BUGS: Final = (
    Bug(
        "write-completes-when-its-sync-starts",
        _LOG_WRITER,
        "start_sync(self._wal.sync, self._on_synced)",
        "start_sync(self._wal.sync, self._on_rotated); self._complete(self._queue.popleft())",
    ),
    Bug("vote-is-not-synced", _LOG_WRITER, "if not self._fsync:", "if not self._fsync or not write.entries:"),
    Bug(
        "acknowledgement-joins-a-running-sync",
        _LOG_WRITER,
        "self._queue.append(write)",
        "if self._queue: self._queue[0].responses += write.responses; write.responses = []\n"
        "        self._queue.append(write)",
    ),
    Bug("failed-sync-completes-its-write", _LOG_WRITER, "is_first_synced=failure is None", "is_first_synced=True"),
    Bug(
        "sync-thread-reports-before-it-syncs",
        "member/replica/disk_sync.py",
        'self._perform(function)\n            self._thread_end.send(b"\\0")',
        'self._thread_end.send(b"\\0")\n            self._perform(function)',
        mode="program",
    ),
)

FORMER_BUGS: Final = (
    # --- Raft and the replica -----------------------------------------------------------------------------------
    Bug(
        "former-leader-applies-its-own-write",
        "member/replica/proposals.py",
        "if proposal is None or proposal.term != term:",
        "if proposal is None:",
    ),
    Bug("forwarded-write-outlives-its-term", "raft/follower.py", "term=core.term, entries=entries", "entries=entries"),
    Bug(
        "colliding-request-ids-swap-requests",
        "member/replica/proposals.py",
        " or proposal.data != data",
        "",
        missed="no seed makes the request IDs of two members collide",
    ),
    Bug(
        "automatic-change-outlives-its-term",
        "member/cluster/service.py",
        "(change, outcome, term)",
        "(change, outcome)",
    ),
    Bug("last-voter-keeps-its-reads-waiting", "raft/membership.py", "    release_confirmed(core)", "    pass"),
    Bug("only-voter-ignores-its-learner", _REPLICA, " and not self._batches.conf_state.learners", ""),
    Bug("last-member-reads-before-catching-up", _REPLICA, " and is_caught_up", "", missed=_RARE),
    Bug("only-member-reads-before-its-first-entry", _REPLICA, "term == node.term and is_only_member", "is_only_member"),
    Bug(
        "removed-leader-confirms-its-own-reads",
        "raft/read_index.py",
        " and core.id in core.tracker.configuration.incoming",
        "",
        missed="a removed member stops before a client can read",
    ),
    Bug(
        "full-disk-withholds-a-durable-write",
        _REPLICA,
        "if self._log_writer.written:  # The write before",
        "if False:  # The write before",
        missed=_RARE,
    ),
    Bug(
        "slow-syncs-prevent-elections",
        _REPLICA,
        "if self._log_writer.is_durable(self.node.term, self.node.vote):",
        "if True:",
    ),
    Bug(
        "snapshot-leaves-applying-paused",
        _REPLICA,
        "self._resume_applying()  # The snapshot",
        "pass  # The snapshot",
        missed=_RARE,
    ),
    Bug(
        "membership-change-applied-before-its-commit-is-logged",
        _REPLICA,
        "writer.settles_change(ready) or ",
        "",
    ),
    Bug(
        "restart-forgets-applied-membership",
        "member/directory/raft_node.py",
        "storage.set_applied_conf_state(applied.conf_state)",
        "pass",
    ),
    Bug("apply-batch-has-no-budget", "member/replica/applying.py", "begin_batch(applier.budget)", "begin_batch()"),
    Bug(
        "held-proposal-never-expires",
        "member/replica/peer_messages.py",
        " if earlier is None else earlier[0]",
        "",
        missed="no check limits how late a write without a response may be applied",
    ),
    Bug(
        "abandoned-write-is-proposed",
        "member/replica/pending_requests.py",
        "(awaited if proposal.reply.is_awaited else given_up)",
        "awaited",
    ),
    Bug(
        "leader-exits-before-its-successor-commits",
        "member/peering.py",
        "while not self._is_succeeded:",
        "while False:",
    ),
    Bug(
        "first-cluster-version-is-retried-without-waiting",
        "member/cluster/announcing.py",
        "except RpcError:\n                await trio.sleep(_RETRY_SECONDS)",
        "except RpcError:\n                pass",
        missed=_RARE,
    ),
    Bug(
        "compaction-forces-a-second-snapshot",
        "member/replica/wanted_snapshots.py",
        "index if hold is None else hold.needed_index",
        "index",
        missed="no check counts snapshots",
    ),
    Bug(
        "last-voter-is-removed",
        "member/state/cluster/conf_changes.py",
        "if membership.is_only_voter(member_id):",
        "if False:",
        also=(("member/cluster/service.py", "self._replica.applier.membership.is_only_voter(member_id)", "False"),),
        missed="one of 6,100 seeds exposed it before the fix, but that seed now takes another course",
    ),
    # --- The log and the disk -----------------------------------------------------------------------------------
    Bug(
        "shutdown-logs-an-older-hard-state",
        _LOG_WRITER,
        "self._unsaved = None  # A shutdown",
        "pass  # A shutdown",
        missed=_RARE,
    ),
    Bug(
        "start-revives-overruled-entries",
        "storage/wal/replay.py",
        "self.entries.clear()  # they",
        "pass  # they",
        missed=_RARE,
    ),
    Bug(
        "snapshot-does-not-overrule-the-log",
        "storage/wal/replay.py",
        "self._restart_after(index, term)",
        "pass",
    ),
    Bug(
        "old-snapshot-record-looks-like-a-gap",
        "storage/wal/replay.py",
        "if self._has_entries and entry.index >",
        "if self.last_index and entry.index >",
    ),
    Bug(
        "torn-length-looks-like-damage",
        "storage/wal/torn_writes.py",
        "if offset + 8 == end and",
        "if False and",
        missed=_RARE,
    ),
    Bug(
        "log-trusts-a-second-sync", "storage/wal/segment_end.py", "if self.is_dropped and self._unsynced:", "if False:"
    ),
    Bug(
        "start-relies-on-unsynced-data",
        "storage/wal/tail.py",
        "write_all(last.descriptor, content[doubtful:offset], doubtful)",
        "pass",
    ),
    Bug("store-drops-a-refused-batch", "storage/backend.py", "self._postponed = rows", "pass"),
    Bug("store-directory-is-not-synced", "storage/backend.py", "sync_directory(path.parent)", "pass"),
    Bug("data-directory-is-not-synced", "datadir.py", "sync_directory(path.absolute().parent)", "pass"),
    Bug(
        "repeated-snapshot-is-not-synced",
        "member/snapshots/receiver.py",
        "    shutil.rmtree(loading, ignore_errors=True)\n    try:",
        "    if incoming.exists():\n        return\n    shutil.rmtree(loading, ignore_errors=True)\n    try:",
        missed=_RARE,
    ),
    # --- Ranges, compaction and watches -------------------------------------------------------------------------
    Bug(
        "page-of-long-keys-ends-early",
        "storage/mvcc/large_records.py",
        "sum(map(len, heads)) >= limit_bytes",
        "False",
    ),
    Bug(
        "range-stream-reports-its-last-revision",
        "member/kv/large_responses.py",
        "# one is held back\n            await self._scheduler.step(party)",
        "; await self._scheduler.step(party); response.header_field = self._header_field(self._store.revision)",
    ),
    Bug(
        "count-in-a-large-transaction-returns-keys",
        "member/kv/incremental.py",
        "if self._request.count_only:\n            yield from self._counted()",
        "if False:\n            yield from self._counted()",
    ),
    Bug(
        "interrupted-count-gets-no-response",
        "member/kv/service.py",
        "while pending is not None:",
        "if pending:",
    ),
    Bug("cancelled-count-keeps-its-view", "member/kv/key_count.py", "pending.past.close()", "pass"),
    Bug(
        "overtaken-compaction-leaves-a-deletion",
        "storage/mvcc/store.py",
        "state.compaction_sub = 0",
        "pass",
    ),
    Bug(
        "watch-reports-a-value-from-inside-a-transaction",
        "storage/mvcc/store.py",
        "before.setdefault(key, change.previous)",
        "change.previous",
    ),
    Bug("recreated-key-has-a-previous-value", "storage/mvcc/store.py", "created.add(key)", "pass"),
    Bug(
        "recreated-key-has-a-previous-value-in-catch-up",
        "member/watch/encoding.py",
        "keyvalue.CREATE_REVISION_TAG) == revision",
        "keyvalue.CREATE_REVISION_TAG) == 0",
    ),
    Bug(
        "compaction-of-a-large-revision-cancels-later-watches",
        "member/watch/catchup.py",
        "group.index.release():\n                self._add_unless_compacted(watcher)",
        "group.index.release():\n                self._end_compacted(watcher)",
    ),
    # --- Leases -------------------------------------------------------------------------------------------------
    Bug(
        "renewal-shortens-a-new-leaders-extension",
        "member/lease/lessor.py",
        "max(lease.expiry, now + lease.ttl_seconds)",
        "now + lease.ttl_seconds",
    ),
    Bug(
        "successor-of-etcd-extends-leases-too-little",
        "member/lease/expiry.py",
        " if self._leader.may_follow_etcd else ",
        " if False else ",
        missed=_RARE,
    ),
    Bug(
        "etcd-leader-is-replaced-early",
        "member/replica/peer_messages.py",
        " and self._peers.runs_dualmode(member_id)",
        "",
        missed=_RARE,
    ),
    Bug(
        "leader-with-etcd-peers-renews-unconfirmed",
        "member/lease/cluster_leader.py",
        "0.0 if self._replica.may_have_etcd_peers else ",
        "",
        missed=_RARE,
    ),
    Bug(
        "replaced-leader-denies-a-new-lease",
        _LEASE_SERVICE,
        "not all(map(lessor.has, remaining))",
        "not (self._leader.is_caught_up or all(map(lessor.has, remaining)))",
    ),
    Bug(
        "ttl-query-skips-the-leadership-check", _LEASE_SERVICE, "if self._current_lease(lease_id) is None:", "if False:"
    ),
    Bug(
        "renewal-waits-for-the-leaders-disk",
        "member/lease/cluster_leader.py",
        "pending.wait_for_quorum",
        "pending.wait_until_readable",
    ),
    Bug(
        "leases-are-listed-at-once",
        "member/lease/listing.py",
        "if seeks % STEP_SEEKS == 0:",
        "if False:",
        also=(("member/lease/listing.py", "readable.end_after(key)", r'key + b"\0"'),),
    ),
    # --- Authentication -----------------------------------------------------------------------------------------
    Bug(
        "snapshot-keeps-invalidated-tokens",
        "member/state/auth/management.py",
        "if self.accounts.revision != revision:",
        "if False:",
    ),
    Bug(
        "outdated-jwt-hides-leases",
        _LEASE_SERVICE,
        'readable = self._guard.readable_keys(call) if attachments.first_from(0, b"") else None',
        "try: readable = self._guard.readable_keys(call)\n"
        "                except RpcError: readable = listing.KeySet(())",
    ),
    # --- Locks and elections ------------------------------------------------------------------------------------
    Bug(
        "timed-out-lock-call-releases-its-repetition",
        "member/concurrency/queue.py",
        "concurrency.leave_unless_rewritten(",
        "concurrency.leave(",
    ),
    Bug(
        "repeated-lock-call-withdraws-a-held-key",
        "member/concurrency/queue.py",
        "concurrency.leave_unless_oldest(self._name, ",
        "concurrency.leave(",
    ),
    Bug(
        "campaign-wins-without-its-key",
        "member/concurrency/election.py",
        "if await place.confirm() is not None:",
        "if True:",
    ),
    # --- The whole program --------------------------------------------------------------------------------------
    Bug(
        "failover-skips-the-history-of-a-watch",
        "proxy/sharing/subscriptions.py",
        "self.progress.revision > upstream.made_at",
        "True",
        mode="program",
        missed=_RARE,
    ),
    Bug(
        "moved-watch-repeats-fragments",
        "proxy/sharing/dispatcher.py",
        "upstream.fragments.append(response)",
        "[watch.stream.client.send_now(part) for watch in upstream.members"
        " for part in response.addressed_above(watch.watch_id, watch.floor)]",
        mode="program",
    ),
    Bug(
        "second-proxy-refuses-padding",
        "proxy/sharing/response_reader.py",
        'not in (["events"], [])',
        '!= ["events"]',
        mode="program",
    ),
    Bug(
        "large-response-recreates-watches-with-expired-tokens",
        "proxy/sharing/spooled_delivery.py",
        "self._subscriptions.upstream.meet(upstream)",
        "self._subscriptions.upstream.resume(upstream) or self._subscriptions.upstream.cancel(upstream)"
        " if not upstream.is_resumed else None",
        mode="program",
    ),
    Bug(
        "slow-watchers-fill-the-reserve",
        "proxy/sharing/client_output.py",
        "max(free_bytes // _FREE_DIVISOR, _LEAST_PART_BYTES)",
        "_MOST_PART_BYTES",
        mode="program",
    ),
    Bug(
        "large-response-ends-sharing",
        "proxy/sharing/spooled_delivery.py",
        "self._subscriptions.upstream.meet(upstream)",
        "[self._dispatcher._hooks.on_future(one) for one in self.recipients if self._dispatcher._hooks.on_future]",
        mode="program",
    ),
    Bug(
        "long-key-cancels-quiet-watch",
        "proxy/sharing/upstream_stream.py",
        "return error.message == COMPACTED.message",
        "return False",
        mode="program",
        missed="only a dozen seeds that focus on watches have been tried",
    ),
    Bug(
        "paused-watch-skips-events-as-it-joins",
        "proxy/sharing/dispatcher.py",
        "if watch in watch.stream.paused:",
        "if False:",
        mode="program",
        missed=_NEEDS_ETCDS_ORDER,
    ),
    Bug(
        "late-progress-covers-a-recreated-watch",
        "proxy/sharing/progress.py",
        "if not all(map(self._covers, stream.watches.values())):",
        "if False:",
        mode="program",
        missed=_NEEDS_ETCDS_ORDER,
    ),
    Bug(
        "moved-watch-continues-at-another-cluster",
        "proxy/sharing/watch_service.py",
        " or shared.call.is_cluster_left",
        "",
        mode="program",
        missed="the applications stop before the operator replaces the cluster",
    ),
    Bug(
        "compaction-cancels-a-moved-quiet-watch",
        "proxy/sharing/subscriptions.py",
        "watch.resumable_after = max(watch.resumable_after, watch.reported)",
        "pass",
        mode="program",
    ),
    Bug(
        "transaction-without-operations-is-stale",
        "client/public/asynchronous.py",
        "if request.compare and not has_operations:",
        "if False:",
        mode="program",
    ),
    Bug(
        "shared-watch-skips-its-history",
        "proxy/sharing/dispatcher.py",
        "upstream.position = start - 1",
        "pass",
        mode="program",
    ),
    Bug(
        "progress-overtakes-missed-events",
        "proxy/sharing/multiplexer.py",
        "self._subscriptions.progress.repeat_requests(stream)",
        "pass",
        mode="program",
        missed=_RARE,
    ),
    Bug(
        "cache-keeps-a-response-without-a-watch",
        "proxy/cache/route.py",
        " or not shared.call.connection.is_open",
        "",
        mode="program",
        missed=_RARE,
    ),
    Bug(
        "interrupted-deletion-survives-recovery",
        "member/directory/open_member.py",
        "remove_rows_above(backend, store.revision)",
        "0",
        mode="program",
    ),
    Bug(
        "founder-never-expires-leases",
        "member/unattended/supervisor.py",
        "expiry.on_term_begun()",
        "pass",
        mode="program",
    ),
    Bug(
        "large-put-goes-to-old-cluster",
        "proxy/endpoints/failover.py",
        'self.pool.abort_all("the proxy has switched to another cluster")',
        "pass",
        mode="program",
        missed="no procedure keeps the old cluster running behind the load balancer",
    ),
    Bug(
        "only-selected-connections-are-checked",
        "proxy/endpoints/health_checks.py",
        "for connection in pool.connections():",
        "for connection in self._upstreams.connections():",
        mode="program",
        missed=_RARE,
    ),
    Bug(
        "spare-connections-are-never-closed",
        "proxy/endpoints/health_checks.py",
        "pool.close_idle(self._upstreams.connections())",
        "pass",
        mode="program",
    ),
    Bug(
        "snapshot-waits-on-a-dead-connection",
        "http/httpx_clients.py",
        "None if unix_path else keepalive_options(_KEEPALIVE_SECONDS)",
        "None",
        mode="program",
    ),
    Bug(
        "large-response-of-a-task-fails",
        "rpc/unary.py",
        "self._is_reply_queued = True",
        "pass",
        mode="program",
    ),
    Bug(
        "interrupted-replacement-is-not-resumed",
        "member/startup/joining.py",
        "members.append(lost)",
        "pass",
        mode="program",
    ),
    # --- Unattended members -------------------------------------------------------------------------------------
    Bug(
        "copied-volumes-take-over-original",
        "member/unattended/hosts.py",
        "if url not in self._trusted and",
        "if False and",
        mode="program",
        also=(
            ("member/unattended/surveyor.py", "if _is_foreign(report, own):", "if False:"),
            ("member/cluster/admission.py", "if has_token or", "if True or"),
        ),
    ),
    Bug(
        "old-majority-serves-beside-new-cluster",
        _DECISION,
        "(rival := find_rival(own, survey)):",
        "(rival := None):",
        mode="program",
    ),
    Bug(
        "two-intact-members-stay-down",
        _DECISION,
        "if missing and not has_waited:",
        "if missing:",
        mode="program",
    ),
    Bug(
        "flipped-progress-bit-replaces-healthy-member",
        "member/unattended/progress_record.py",
        "        record_files.verify(fields)\n",
        "",
        mode="program",
    ),
    Bug(
        "forcing-discards-newer-survivor",
        "member/startup/forcing.py",
        "if report.log_end > own.log_end or ",
        "if ",
        mode="program",
        also=((_DECISION, "if own.log_end > fork:", "if False:"),),
    ),
    Bug(
        "only-the-forced-member-protects-a-longer-log",
        "member/startup/relations.py",
        "missed.fork if missed and not",
        "missed.fork if missed and missed.member_id == later.member_id and not",
        mode="program",
    ),
    Bug(
        "second-forcing-forgets-the-first",
        "member/startup/forcing.py",
        "accepted), own.epoch,",
        "accepted), None,",
        mode="program",
    ),
    Bug(
        "longest-log-never-learns-the-term",
        "member/directory/vote_floor.py",
        " or log_end_of(node) >= self.log_end\n            return message.term > self.term and is_safe",
        "\n            return message.term > self.term and is_safe",
        mode="program",
    ),
    Bug(
        "forked-member-catches-up-forever",
        "member/directory/term_starts.py",
        "return any(0 < entry.term",
        "return False and any(0 < entry.term",
        mode="program",
    ),
    Bug(
        "forced-survivor-cannot-restart",
        "member/unattended/supervisor.py",
        " or (epoch is not None and not epoch.is_restore)",
        "",
        mode="program",
    ),
    Bug(
        "minority-announces-its-term",
        "member/replica/replica.py",
        "        responses = ready.take_responses()\n",
        "        responses = ready.take_responses()\n        self.applier.headers.term = node.term\n",
        mode="program",
    ),
    Bug(
        "forcing-lowers-the-term",
        "member/unattended/supervisor.py",
        "if process.is_described and _is_forced_alone(process.own):",
        "if False:",
        mode="program",
    ),
    Bug(
        "removed-member-stops-its-old-cluster",
        "member/startup/relations.py",
        "return is_removed and report.cluster_id",
        "return False and report.cluster_id",
        mode="program",
    ),
)

BUGS: Final = (*INVENTED_BUGS, *RECIPE_BUGS, *UNNOTICED_BUGS, *SYNC_BUGS, *FORMER_BUGS)
