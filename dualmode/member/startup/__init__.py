"""What every kind of start shares: opening the data, joining, and the reports that members exchange.

`member/start.py` asks a `Starter` for open data, and then runs the member beside that starter's `Supervision`. There
are two starters. The one in `member/manual` obeys its options, and exits if its data is unusable. The one in
`member/unattended` waits and repairs. Both are built from this package, and `member/directory` has the files' formats.

Terms:

    report      a member's description of its data and its cluster, served on its peer port; etcd has none
    survey      the reports of one round of queries, and the hosts that gave none
    epoch       the period that forcing or restoring begins; different epochs exchange no Raft messages
    fork        the log position at which an epoch began
    successor   a member that has continued from another's data without it, in a later epoch or after a rollback
    outcast     a member of a cluster that was forced on a member which the original had already removed

A report is a value, and a new one is built for each change. The caller of `open_data` closes the data. `StartRecord`
owns the identity record during a start, and `DataDirTracker` owns it and the epoch afterwards.

For example, m1 of a manual cluster is started with --force-new-cluster, and its log ends at entry 40:

1. `forcing.inspect_data` describes the data without opening it for writing, and `live_peers` finds no quorum.
2. `forcing.begin_epoch` records an epoch with the fork 40. That comes first, so that no crash can leave a forced
   cluster without its epoch.
3. `opening.open_data` removes the other members, and records that the flag has been used. m2 and m3 may have
   committed more, so `revision_raising` first skips the revisions that they may have used.
4. m2 returns with its old data, is refused, and fetches m1's report. `relations.relation` finds m1 in a later epoch,
   so m2 exits and says how to rejoin.
5. The operator adds m2 again, and starts it empty. `joining.join` gets its new ID from m1's member list.

Read `starter_interface` first. Then `reports`, `relations`, `survey` and `witnesses`, which have no I/O; `reporter`
and `replay_preview`, which build reports; `forcing_checks`, which refuses a harmful forcing; and `opening`,
`data_dir_tracker`, `joining` and `forcing`, which act.
"""
