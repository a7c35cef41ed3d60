"""Backups in a directory or an object store: taking, listing, verifying, pruning and restoring them.

The job is an ordinary client, so it works with etcd too. A restore writes a snapshot file and never replays requests,
so no lease expires meanwhile and no request limit applies. Every call blocks, so a server makes them in a thread.

Terms:

- A *location* is a directory, or a prefix in a bucket. Its files never change, and their names hold all that planning
  needs, because a job may have neither the permission nor the key to read them.
- A *backup* is a snapshot in etcd's format. *Markers* are empty files that record how it relates to the others.
- A *segment* holds consecutive revisions. A *chain* is a backup and the segments that one job recorded after it, and a
  *run* is a part of a chain without a gap.
- A *history* is a series of backups in which each continues the one before. A wiped or restored cluster begins another.
- A *route* is a backup and the runs that lead from it to later revisions. The *plan* is the set of all routes.

`format/` defines the files, and `locations/` stores them. `planning/` makes every decision, from a listing and without
I/O. `recording/` and `restoring/` carry those decisions out. Only `recording/` prunes.

Pruning follows a backup, or makes space for one. `planning/deletions.py` selects the files, by the rules for backups in
`planning/retention.py` and for chains in `planning/expiry.py`. `recording/cleanup.py` then deletes them.

When demands conflict, the earlier one of these wins:

1. A restore never silently yields another state than the one that was requested.
2. The newest restorable state is never pruned, and a job that cannot take backups does not age out the others.
3. Backups never take the space that a member needs.
4. The loss stays within one interval, or the job reports that it does not.

An example: `full_backup.take` stores a backup at revision 100, and a `Follower` records the segments 101-120 and
121-150. An operator then runs `dualmode restore --to 130`. `Past` lists the location, `Histories` groups the files, and
`Plan` finds the route from 100 to 150, on which `Finder` selects revision 130. `Reader` verifies the three files. If
one is damaged, `Past` plans again without it. `Replay` reduces the segments to the last write of each key, and
`state_file.compressed_state` writes the result, which the command uploads. The next backup supersedes the old history.

Read `format/names.py` first, then `histories.py`, `routes.py` and `plan.py` in `planning/`, then `restoring/past.py`,
and last `full_backup.py` and `follower.py` in `recording/`. docs/internals/backup-format.md has the rules.
"""
