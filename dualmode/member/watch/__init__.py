"""Watches: delivery of changes as they are applied, and from history to watchers that are behind.

**Terms.** A *stream* is one Watch call, and a *watcher* is one watched range on it. A *commit* is all the changes of
one revision, and an *event* is a change as it is sent. A watcher is *synced* if it has been given everything up to the
current revision. A stream is *full* if its client has too much left to read. A revision is *large* if encoding it would
take more than one iteration of the event loop.

A watcher receives each of its events once and in order, or is told that its next revision has been compacted. Writes
never wait for a watcher. A watcher that falls behind buffers nothing, because the store has what it missed.

**Owners.**

    WatchService  the tasks: one for each stream's requests, the timers, and the steps of catching up
    WatchHub      the streams, the synced watchers, and the life cycle of every watcher
    Delivery      the conversion of commits into responses, for synced watchers and for those that catch up
    CatchUp       the watchers that are behind, in groups that share their reads of the store
    LargeSender   the large revisions, and each stream's `Backlog` of output that waits behind them

**A watch from revision 90, with the store at revision 100.**

1. `WatchHub.create` confirms the watch. The watcher is behind, so it joins a group of `CatchUp`.
2. Each `CatchUp.slice` reads some revisions and passes them to `Delivery`. When the group has passed the current
   revision, the watcher moves to the hub's index and is synced.
3. The replica applies revision 101 and calls `WatchHub.publish`. The index finds the watchers of each key, and each
   event is encoded once for all of them.
4. The client stops reading, and the stream is full at revision 150. The watcher is paused and remembers only that
   number. When the stream has drained, it continues with step 2.
5. Revision 200 deletes 100,000 keys. `LargeSender` measures it in steps, and then sends it at the client's pace. The
   watcher stays synced, and revision 201 waits in the stream's backlog.

**Reading order.** `watcher.py` has the states, and `hub.py` the transitions. Continue with `delivery.py`, `encoding.py`
and `index.py`, and then with `catchup.py`. Large revisions are in `large_revision.py`, `transfer.py`, `backlog.py` and
`large_sender.py`.
"""
