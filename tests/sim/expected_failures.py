"""The bugs that the simulation finds and that dualmode still has.

A check reports one only after it has recognised the cause. The run then continues if it can, so that the bug hides no
other. When a bug is fixed, delete its name here and the branch that reports it, which leaves a plain violation.
"""

from __future__ import annotations

from enum import StrEnum


class ExpectedFailure(StrEnum):
    """A known bug. Its value is the kind of event under which a trace records it."""

    INTACT_MAJORITY_WAITS = "an intact majority waits for absent witnesses"
    RETURNED_MEMBER_IS_IGNORED = "a member that has returned cannot stand in for a partner of a pair"
    READY_MEMBER_COUNTS_AS_ABSENT = "a serving member counts as absent because its peers cannot dial it"
    FORCED_SURVIVOR_CANNOT_RESTART = "a forced member does not serve after a restart"
    FORKED_MEMBER_CATCHES_UP_FOREVER = "a member with a conflicting log reports forever that it is catching up"
    LEFTOVER_FORCE_FLAG_FIRES = "a used --force-new-cluster takes effect again after a restore"
    WRONG_HOST_EVICTS_MEMBERS = "members that list a wrong host displace those of another cluster"
    SIMULTANEOUS_BACKUPS_DISAGREE = "simultaneous backups of one cluster count as different histories"
