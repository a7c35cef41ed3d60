"""The owner of the Raft node, the write-ahead log and the store, which proposes, persists, applies and responds.

**Terms.** A *proposal* is a request on its way into the log, where it becomes an *entry*. An entry is *durable* once
this member has synced it, *committed* once a quorum has, and *applied* once it has changed the store. A *Ready* is the
work that Raft hands out: entries to write, messages to send and entries to apply. A *round* is one pass of the poller
over the readable sockets (`edge/read_rounds.py`). A *log snapshot* is a position up to which the store is flushed, so
that older entries can go. It is not the copy of the store that `member/snapshots` sends to a follower.

**Owners.**

    Replica          the Raft node, and the order of all the steps below
    PendingRequests  the calls that wait for consensus; services use only this
    PeerMessages     the messages from and to the transport
    LogWriter        the write-ahead log, and the votes and acknowledgements that wait for a sync
    DiskSync         the thread that syncs a slow disk
    ApplyScheduler   the store's open batch
    LogCompactor     log snapshots

**A Put at the leader, on a slow disk.** It takes three rounds, and wakes no task.

1. The client's socket is readable. `PendingRequests.propose` queues the request, and `Replica._wake_up` asks to be
   called at the end of the round. There `_propose_batch` appends all the round's proposals. `_handle` sends the
   entries to the followers, and then submits them to the `LogWriter`, which starts a sync in the thread.
2. The thread's socket is readable, because the sync has ended. The writer starts the next sync if more writes have
   arrived. At the end of the round, `_deliver_written` lets Raft count the leader's own copy.
3. A follower's socket is readable, with its acknowledgement. At the end of the round, Raft commits the entry, and
   `_apply` changes the store, notifies the watches and completes the call.

Steps 2 and 3 can come in either order. On a quick disk, step 1 includes the sync. The replica's own task takes over for
work that arrives outside a round, or that has to wait: a snapshot, a membership change, a full disk, or more entries
than one apply batch holds.

**Reading order.** Begin with `replica.py`, which states the four safety rules. Follow a write through
`pending_requests.py`, `proposals.py`, `log_writer.py`, `disk_sync.py` and `applying.py`, and a linearizable read
through `reads.py`. `peer_messages.py`, `commit_notices.py` and `leadership.py` deal with the other members.
`log_compaction.py` bounds the log, and `wanted_snapshots.py` and `spilled_log.py` keep what a lagging member needs.
`free_space.py` measures the disks, and `quorum_space.py` decides which writes fit on them.
"""
