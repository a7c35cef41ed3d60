"""The membership of a running cluster: reconfiguration, versions and corruption checks.

This package decides what to propose. `member/state/cluster/` applies the entries on every member. It has four parts:

- Membership: `service.py` proposes a change if `reconfiguration.py` finds it safe. Read those two first. The leader
  also makes changes for `admission.py` and `autopilot.py`.
- Versions: `announcing.py` publishes this member, and `version_monitor.py` determines the cluster version.
- Mixed clusters: `etcd_members.py` tracks the peers that run etcd. `prechecks.py` keeps requests that they would apply
  differently out of the log, and `legacy_entries.py` keeps old entries from crashing them. `agreement.py` confirms that
  this member has applied their entries as they have.
- Queries between members: `corruption.py`, `overview.py` and `quorum_space.py` ask, and `peer_service.py` responds.
"""
