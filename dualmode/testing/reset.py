"""Resetting the fixtures' members between tests."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from dualmode import Client, Code, EtcdError

if TYPE_CHECKING:
    from dualmode import Cluster, Member


def empty(client: Client) -> None:
    """Delete all keys, leases, users and roles. Raises EtcdError if authentication is enabled."""
    client.delete_prefix("")
    for lease in client.leases():
        try:
            client.revoke_lease(lease)
        except EtcdError as error:
            if error.code is not Code.NOT_FOUND:  # it has just expired
                raise
    for user in client.users.names():
        client.users.remove(user)
    for role in client.users.roles():
        client.users.remove_role(role)


def needs_replacing(client: Client, size: int) -> bool:
    """Return whether a test has left an alarm, or a membership other than the original `size` members."""
    return bool(client.alarms()) or len(client.members()) != size


def restore_member(member: Member, client: Client) -> None:
    """Make a member run again, at the same URL, and discard its revision history if its data is temporary."""
    member.start()
    if member._plan.directory and client.status().revision > 1:
        member.kill()
        shutil.rmtree(Path(member._plan.directory, "data", "member"))
        member.start()


def restore_cluster(cluster: Cluster, _: Client) -> None:
    """Undo the failures that a test has injected, and wait for a leader."""
    cluster.heal()
    for member in cluster.members:
        member.thaw()
    cluster.start()
    cluster.leader  # noqa: B018 - the property waits for an election
