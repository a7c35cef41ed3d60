"""Lists of leases and of a lease's keys, which are read, checked and encoded in steps.

Each list is read from one view and checked against one set of permissions, so changes between steps do not affect it.
"""

from __future__ import annotations

from typing import Final, Protocol

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.member.lease.lessor import Lease
from dualmode.member.state.auth.user_permissions import KeySet
from dualmode.rpc.calls import Turn

#: The leases or keys that one step lists, and the seeks that it makes.
STEP_ITEMS: Final = 256
STEP_SEEKS: Final = 128


class Attachments(Protocol):
    """The keys that were attached to each lease at one moment (`storage.leases.AttachmentView`)."""

    def keys_from(self, lease_id: int, start: bytes, limit: int) -> list[bytes]: ...

    def first_from(self, lease_id: int, start: bytes | None) -> tuple[int, bytes] | None: ...

    def close(self) -> None: ...


async def add_keys(response: etcdserverpb.LeaseTimeToLiveResponse, attachments: Attachments, turn: Turn) -> None:
    """Add the keys of the response's lease to it, in ascending order."""
    start = b""
    while keys := attachments.keys_from(response.ID, start, STEP_ITEMS):
        response.keys.extend(keys)
        start = keys[-1] + b"\0"
        await turn()


def check_readable(readable: KeySet | None, keys: list[bytes]) -> None:
    """Raise PERMISSION_DENIED unless all `keys` are in `readable`, where None stands for every key."""
    if readable is not None and not all(readable.covers(key, key + b"\0") for key in keys):
        raise errors.PERMISSION_DENIED


async def hidden_leases(attachments: Attachments, readable: KeySet, turn: Turn) -> set[int]:
    """Return the IDs of the leases with a key outside `readable`. The keys that one permission covers are skipped."""
    hidden: set[int] = set()
    found, seeks = attachments.first_from(0, b""), 0
    while found is not None:
        lease_id, key = found
        if readable.covers(key, key + b"\0"):
            found = attachments.first_from(lease_id, readable.end_after(key))
        else:
            hidden.add(lease_id)
            found = attachments.first_from(lease_id, None)
        seeks += 1
        if seeks % STEP_SEEKS == 0:
            await turn()
    return hidden


def encode_leases(leases: list[Lease], hidden: set[int]) -> bytes:
    """Serialize a LeaseLeasesResponse without its header and the `hidden` leases. Results can be concatenated."""
    statuses = [etcdserverpb.LeaseStatus(ID=lease.lease_id) for lease in leases if lease.lease_id not in hidden]
    return etcdserverpb.LeaseLeasesResponse(leases=statuses).SerializeToString()
