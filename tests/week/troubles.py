"""The incidents to inject, each with the section of the manual whose commands resolve it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Trouble:
    """`cause` is what happens; the page's commands below `heading` end it, but for their first line where that is the
    cause itself."""

    name: str
    cause: str = ""
    heading: str = ""
    #: Whether the cluster's history ends with the cause: its last writes may be lost.
    ends_history: bool = False
    #: What is typed behind the page's commands.
    more: str = ""


#: Finds its name, m1 to m3, by its port.
_LEADER = r"""leader=
until [ "$leader" ]; do
    leader=$(dualmode ctl endpoint status | sed -n 's/^[^,]*:\([123]\)2379, .*, true, false, .*/m\1/p')
done
"""
_FULL_SECONDS = 15

TROUBLES = (
    Trouble("a member's disk is gone", heading="Replacing a failed member"),
    Trouble(
        "the leader hangs for 20 s", _LEADER + "pid=$(cat $leader.pid); kill -STOP $pid; sleep 20; kill -CONT $pid"
    ),
    Trouble("the leader is killed", _LEADER + "kill -9 $(cat $leader.pid); start $leader ${leader#m}2"),
    Trouble("most members are gone", heading="Recovering from quorum loss", ends_history=True),
    Trouble("another authority", "rm -rf new", "Rotating certificates"),
    Trouble(
        "the disk is full for a while",
        f"cat /dev/zero >filler; sleep {_FULL_SECONDS}; rm filler",
    ),
    Trouble(
        "the quota is reached",
        """$PYTHON - <<'END' 2>/dev/null
import dualmode
with dualmode.Client.from_env() as etcd:
    for number in range(1000):  # until it is refused
        etcd.put(f"old/{number}", "x" * 1_000_000)
END""",
        "Recovering from a full quota",
    ),
    Trouble(
        "the whole cluster is gone, and one of the old members comes back",
        # From a backup of now: an older one would bring the last trouble back, an alarm, say.
        """now=$(date -u +%Y%m%dT%H%M%SZ); until [[ $(ls backups | grep db$ | tail -n 1) > $now ]]; do sleep 1; done
kill $(cat m3.pid); wait $(cat m3.pid); cp -r m3.etcd m3.old; start m3 32; healthy""",
        "Restoring a cluster",
        ends_history=True,
        more="""
kill -9 $(cat m3.pid); rm -r m3.etcd; mv m3.old m3.etcd
start m3 32; wait $(cat m3.pid); echo "the old member ended with $?"
until dualmode ctl member remove $(id_of m3); do sleep 1; done
join m3 32
""",
    ),
)
