"""The kinds of reason for which a member waits. They name no member, address or position, and are public."""

from __future__ import annotations

from enum import Enum

from dualmode.version import OLDEST_PEER


class WaitKind(Enum):
    """Why a member does not serve clients. Each value is the cause, and a remedy that is safe without the details."""

    STARTING = "it is opening, restoring or copying its data", "Wait."
    EMPTY_MEMBERS = (
        "a new cluster needs a response from all of its empty members",
        "Check that each of --cluster-hosts runs a member, and that --cluster-size is their number.",
    )
    SECOND_MEMBER = "a new cluster needs a second member", "Wait. If this lasts, read the other members' logs."
    EMPTY_FORBIDDEN = (
        "all members are empty, and --cluster-forbid-empty is set",
        "Attach the members' volumes, or restore a backup.",
    )
    WITNESSES = (
        "absent members have yet to confirm that its data is current",
        "Check that the other members are running, and can be reached at their peer ports.",
    )
    NO_LEADER = "it sees no leader", "Check that the other members are running, and can be reached at their peer ports."
    TLS = "TLS fails between the members", "Check the peer certificates and the clocks. Replace no data."
    OUTDATED_PEERS = (
        "other members run too old a release",
        f"Restart each upgraded member with {OLDEST_PEER}, and upgrade the others to {OLDEST_PEER} one at a time. Then "
        "repeat the upgrade.",
    )
    OPTIONS = "its options conflict with the other members'", "Compare --name, --cluster-size and --restore-from."
    OTHER_CLUSTER = "its hosts lead to another cluster", "Check --cluster-hosts. Replace no data yet."
    COPIED_DATA = "another member runs with a copy of its data", "Check which volume each member has."
    LOST_WRITES = "it may have writes that the cluster lacks", "Keep its data directory."
    SUCCESSORS = "the members that continued without it are absent", "Check that the other members are running."
    FORCE_REFUSED = "--force-new-cluster is refused", "Force the member with the longest log instead."
    NOT_ADMITTED = "the cluster has not admitted it", "Read the leader's log."
    REPAIR_DELAYED = "its data was damaged repeatedly, so the repair is delayed", "Check its disk."
    NO_SPACE = "it lacks the disk space to copy the cluster's data", "Enlarge its volume."
    RESTORE_FAILED = "it cannot restore the backup", "Run `dualmode backup check` on --restore-from."

    def __init__(self, cause: str, remedy: str) -> None:
        self.cause = cause
        self.remedy = remedy
