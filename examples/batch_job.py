"""A batch job that handles the changes under `task/` since its last run, and exits when it has caught up.

It keeps its position in tasks.db. If it fails with CompactedError, run it again. Catching up needs dualmode, or etcd
3.4.31, 3.5.13 or later, and does not work through etcd's grpc-proxy.

    ETCDCTL_ENDPOINTS=localhost:2379 python batch_job.py
"""

import sqlite3
from contextlib import closing

import dualmode

with dualmode.Client.from_env() as etcd, closing(sqlite3.connect("tasks.db")) as database:
    database.execute("CREATE TABLE IF NOT EXISTS position (id PRIMARY KEY, revision)")
    (saved,) = database.execute("SELECT max(revision) FROM position").fetchone()
    if saved is None:  # begin with the existing keys
        tasks = etcd.get_prefix("task/")
        saved = tasks.revision
        with database:  # replace all your earlier results, because keys may have been deleted
            print([task.name for task in tasks])
            database.execute("REPLACE INTO position VALUES (1, ?)", (saved,))

    try:
        with etcd.watch_revisions("task/", prefix=True, after_revision=saved, progress=True) as revisions:
            newest = revisions.request_progress()  # members otherwise report their progress only every 10 minutes
            for revision, events in revisions:
                with database:  # store your results and the revision together, even if there are no events
                    print([event.name for event in events])
                    database.execute("REPLACE INTO position VALUES (1, ?)", (revision,))
                if revision >= newest:
                    break
    except dualmode.CompactedError:
        with database:  # the position is no longer valid, so the next run reads all keys again
            database.execute("DELETE FROM position")
        raise
