"""The replicated record of a restore into the running cluster (`member/restore/`).

Both rows are in the bucket `cluster`, which every kind of snapshot between members carries.
"""

from __future__ import annotations

from typing import Final

from dualmode.api import dualmodepb
from dualmode.errors import Code, fixed_error
from dualmode.member.state.buckets import BucketRows
from dualmode.member.state.cluster.membership import Membership

_BUCKET: Final = b"cluster"
_BEGUN_ROW: Final = b"begunRestore"
_COMPLETED_ROW: Final = b"completedRestore"

ENDED: Final = fixed_error(Code.ABORTED, "dualmode: this restore was cancelled, or another one has begun")
NOT_STAGED: Final = fixed_error(Code.FAILED_PRECONDITION, "dualmode: a member has not staged the state to restore")


def begun(rows: BucketRows) -> dualmodepb.RestoreRequest:
    """Return the ID, size and hash of the only restore that can still switch. The ID is 0 if there is none."""
    return dualmodepb.RestoreRequest.FromString(rows.bucket_get(_BUCKET, _BEGUN_ROW) or b"")


def completed(rows: BucketRows) -> dualmodepb.CompletedRestore:
    """Return the last restore that has switched. The ID is 0 if there was none."""
    return dualmodepb.CompletedRestore.FromString(rows.bucket_get(_BUCKET, _COMPLETED_ROW) or b"")


def complete(rows: BucketRows, restore: dualmodepb.CompletedRestore) -> None:
    """Record a switch, in the store that it switches to."""
    rows.bucket_delete(_BUCKET, _BEGUN_ROW)
    rows.bucket_put(_BUCKET, _COMPLETED_ROW, restore.SerializeToString())


def apply(rows: BucketRows, membership: Membership, request: dualmodepb.RestoreRequest, index: int) -> bool:
    """Apply the entry at `index`. Return True, without any effect, if it switches stores. Raises `RpcError`."""
    if request.action == request.BEGIN:
        # A restore's ID is its index, so one from this log is below `index`. A higher one came with a snapshot that
        # etcd has restored, and would make this restore look overtaken by a later one.
        if completed(rows).id >= index:
            rows.bucket_delete(_BUCKET, _COMPLETED_ROW)
        record = dualmodepb.RestoreRequest(id=index, size=request.size, sha256=request.sha256)
        rows.bucket_put(_BUCKET, _BEGUN_ROW, record.SerializeToString())
        return False
    if not request.id or request.id != begun(rows).id:
        raise ENDED
    if request.action != request.SWITCH:
        rows.bucket_delete(_BUCKET, _BEGUN_ROW)
        return False
    # Evidence: each member has reported a synced store, which it deletes only once this restore has ended in the log.
    # That is wrong if its disk has lost the store since. Such a member stops at this entry, as for any lost data.
    if not {member.id for member in membership.members()} <= set(request.staged_members):
        raise NOT_STAGED
    return True
