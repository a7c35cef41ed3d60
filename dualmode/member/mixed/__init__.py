"""Clusters in which some members run etcd. docs/internals/safety.md has the four rules and their arguments.

Known differences are prevented. `etcd_members.py` finds the peers' releases, and records the checks that they omit in
the log. `member/state/missing_checks.py` stores those, and `member/state/entry_checks.py` applies them. `prechecks.py`
and `withdrawn_access.py` keep the affected requests out of the log, and `legacy_entries.py` keeps old entries from
crashing etcd.

Unknown differences are detected. `agreement.py` decides when to compare and what follows, `verdicts.py` judges the
measurements, and `member/state/doubts.py` remembers that a first comparison is due.
"""
