"""Name a cluster's problems and their remedies.

Terms:

    problem       a kind of failure, declared in `runtime/problems.py` with its severity, its page and what it explains
    condition     a lasting problem that a component reports itself, through `runtime/conditions.py`
    observation   the facts that one member knows at one moment
    finding       one occurrence of a problem, with its evidence and its remedy
    diagnosis     one member's state and findings, as its client port serves them

This package keeps no state, and does no I/O. `member/diagnosis` collects a member's observation,
and owns the history behind it. `ctl/diagnosis` queries the members, and makes the observation for an etcd member.

A remedy must cure the problem if it is followed as printed. It is derived from the kind of failure and the kind of
member, and begins with the step that risks nothing. Its `RemedyKind` says what it assumes, so that a comparison can
withdraw it. Members and `ctl` may be of different releases, so identifiers and JSON fields never change their meaning.

For example, a firewall cuts m3 off from its peers:

1. m3 observes no leader and two failed connections. `checks.diagnose` finds `no-leader`. m3 cannot know whether the
   others are lost, so the remedy ends with forcing a cluster, and has the kind `REPLACE_CLUSTER`.
2. m1 and m2 find `member-down`, and advise starting m3.
3. `ctl diagnose` gets all three diagnoses. `comparison.compare` sees that m1 leads and that m3 runs, and replaces both
   remedies with checking the network.
4. `findings.causes` drops any finding that another explains, and puts the most urgent first.

Read the modules in this order:

    observation, findings, waits    the input, the output, and the reasons for a wait that any caller may see
    checks, lasting                 one member's findings, from the present moment and from its recent history
    comparison, endpoints           the cluster's findings, from all diagnoses and the endpoints that failed
"""
