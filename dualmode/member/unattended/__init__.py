"""A member that forms, joins, repairs and resizes its cluster without an operator (`--cluster-hosts`).

A member repeats three steps until it may run: survey its hosts, decide, and act. `decision.py` has the five rules, and
docs/internals/self-repair.md explains why they are safe. An irreversible step needs positive evidence, and silence is
none.

Terms, besides those of `member/startup`:

    host        an entry of --cluster-hosts, which may resolve to several addresses
    run         one period of running Raft; a process begins another after a repair (`Report.run` names the process)
    witness     a peer with current data, whose log shows what a restarted member may have forgotten
    vote floor  the term and the log position below which a restarted member supports no candidate
    override    a file in the data directory with which the operator ends a wait

`UnattendedStarter` locks the data directory for the life of the process, and acts between runs. A `Supervisor`
accompanies one run, and ends it if the data proves obsolete. They take turns at maintaining `ProcessState`, which has
the report that peers see and the reason for a wait. Only the leader changes the member list.

For example, m3 restarts on an older copy of its volume:

1. The starter opens the data, and reports a log that ends at entry 30.
2. In the survey, m1 reports that this very data directory had reached entry 50. The decision is `Abandon`, so m3 now
   reports itself as damaged. Its data stays in place.
3. The next decision is `Join`, or `Wait` with advice for as long as no member leads.
4. The leader replaces m3's identity with a new learner (`member/cluster/admission.py`). Only then does the starter move
   the old data aside.
5. m3 runs with an empty store, catches up, and is promoted.

Read the modules in this order:

    decision, advice                    the rules, and the explanation of each wait; no I/O
    starter, process_state              the loop that carries out the decisions
    surveyor, hosts, progress_record    where the evidence comes from
    supervisor, upkeep                  the running member, and the leader's changes to the member list
    repairs, restoring                  moving data aside, and founding a cluster from a backup
    waiting                             what the operator sees
"""
