"""The KV service: request validation, reads and their caches, and write proposals.

This package runs only on the member that a client calls, and never changes the store. A write is validated here,
proposed to the replica, and applied on every member by `member.state.kv`, which also defines what a range returns. Most
of the code here gives that same response more cheaply, or without holding up the event loop.

Terms:

- An *inline* read finishes within one event-loop iteration. It raises `ReadTooLargeError` if it cannot.
- An *incremental* read then starts again as a task, and takes bounded *steps* between which other requests run.
- A *view* is a snapshot of the store. It keeps all steps of a response, or all pages of a list, at one revision.
- A *segment* has every current key of a short interval, serialized as in a response. The range cache consists of them.
- The *undo log* has the previous values of recent changes, which turn a copy of a segment back to an older revision.
- A *staged* revision is a large write that is applied page by page. Reads see none of it until it is *published*.

`KvService` owns the caches (`ReadCaches`), the queue of inline reads (`DeferredReads`) and the incremental reads
(`LargeResponses`). The store belongs to the replica, and reports every change to `ReadCaches` before the next read. So
the caches are exact, and dropping any part of them costs only time. They know nothing of users: permissions are checked
each time that a read is attempted, because they can change while it waits.

A client lists a prefix in pages of 500 keys while others write:

1. `KvService.range` validates the request. Unless it is serializable, it waits until the read index is applied.
2. If this iteration has used up its time for reads, the read waits in `DeferredReads`.
3. `_try_range` checks the permission. `RangeCache.read` fills the gaps between its segments from the store, and returns
   the first 500 records. More remain, so `PinnedViews` keeps a view of this revision, say 100.
4. The response has the number of keys in the whole prefix. If that takes more than a step to count,
   `CountIncompleteError` moves the counting to a task, which then repeats step 3.
5. A put creates revision 101. Its segment notes the change for the next read, and the undo log keeps the old value.
6. The second page asks for revision 100. Unchanged segments serve it as they are, and the changed one is turned back.
   If the undo log no longer reaches that far, the pinned view serves the page, or else the store's history does.
7. A page that is too large to read inline goes to `LargeResponses`. An `IncrementalRange` measures it first, because a
   gRPC message starts with its length, and then produces it as fast as the client reads.

Read the modules in this order:

1. The handlers: `service`, `checks` and `read_queue`.
2. The caches: `read_caches`, `range_cache`, `segment`, `undo_log`, `pinned_views` and `key_count`.
3. Incremental reads: `large_responses`, `incremental`, `footprint` and `range_stream`.
4. Transactions: `txn_reads` and `unsafe_branches`.
5. The operator's limits and warnings: `range_limit` and `slow_reads`.

Design decisions:

- The cache holds segments instead of whole responses, because one write would invalidate a whole response.
- Older revisions come from the undo log or a pinned view, because looking up each changed key in the history is slower
  than etcd.
- The first or last key of an interval is ranked in the segments, also with filters and in a writing transaction,
  because each waiter for a lock asks for both. The requests stay those of etcd's recipe, so Go's client gains as much
  as the Lock service.
- RangeStream has a unary handler and splits only a large response, because a task and a view cost more than a short
  list.
- Counts come from blocks of known size (`member/state/kv/counts.py`), because every response includes the total count.
"""
