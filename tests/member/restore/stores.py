"""Staging a small store on a member without listeners."""

import hashlib

from dualmode.api import dualmodepb
from dualmode.member.state import restores
from tests.backups.model_cluster import Cluster
from tests.member.harness import submit
from tests.member.restore.commands import compressed

Request = dualmodepb.RestoreRequest


def database_with_a():
    """Return the upload of a store with the key `a`."""
    (source := Cluster(1, 7, 1)).write(b"a", 1)
    return compressed(source.snapshot())


async def begin(member, data):
    """Begin a restore, and return the fields that name it."""
    await submit(member, Request(action=Request.BEGIN, size=len(data), sha256=hashlib.sha256(data).digest()))
    begun = restores.begun(member.store)
    return {"id": begun.id, "sha256": begun.sha256}


async def stage(*members, keeps_leases=False):
    """Stage a store with the key `a` at these members, and return the entry that switches to it."""
    restore = await begin(members[0], data := database_with_a()) | {"keeps_leases": keeps_leases}
    upload = Request(action=Request.UPLOAD, data=data, **restore)
    for member in members:
        while not (progress := await member.restoring.staging.step(upload)).is_staged:
            assert not progress.error, progress.error
        assert progress.received_bytes == len(data)
    return Request(action=Request.SWITCH, staged_members=[one.opened.member_id for one in members], **restore)
