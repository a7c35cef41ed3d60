"""What `restore` keeps of the running cluster, how it says so, and the checks that protect access and data."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final, NamedTuple

import bcrypt
from google.protobuf.message import DecodeError

from dualmode.api import authpb
from dualmode.backups.format.folded_snapshots import KeyCounts, has_authentication
from dualmode.backups.restoring.choice import Choice
from dualmode.backups.restoring.state_survey import StateSurvey
from dualmode.ctl.backup.restore_steps import FIRST_REVISION, Response
from dualmode.ctl.errors import CommandError
from dualmode.ctl.output.report import counted
from dualmode.peer.identity_headers import release_of
from dualmode.storage import authors
from dualmode.storage.bbolt.dump import KEPT_VERSION
from dualmode.storage.bbolt.load import EtcdMeta

#: bcrypt ignores the rest of a password.
_BCRYPT_BYTES: Final = 72


class Kept(NamedTuple):
    """What continues through a restore."""

    #: Whether the cluster has ever had a key. Users are no evidence of that, because a container's root password or a
    #: script creates root in an empty cluster.
    is_rewind: bool
    accounts: bool
    leases: bool


def decide_kept(found: Response, restore_users: bool, restore_leases: bool) -> Kept:
    """Return what the cluster keeps. Raises CommandError if one of its members could not keep that."""
    is_rewind = found.header.revision > FIRST_REVISION
    kept = Kept(is_rewind, is_rewind and not restore_users, is_rewind and not restore_leases)
    if (kept.accounts or kept.leases) and (outdated := [one.name for one in found.members if not one.can_keep]):
        raise CommandError(
            "dualmode 0.13.0 cannot keep the cluster's users and leases through a restore. Upgrade "
            f"{', '.join(outdated)}. Or add --restore-users and --restore-leases, which bring back the backup's "
            "passwords and permissions, and end every lease. Nothing was changed"
        )
    return kept


def is_from_other_cluster(choice: Choice, found: Response) -> bool:
    """Return whether there is evidence that the cluster's data does not descend from the backup's.

    A common author proves descent, also across a restore into a cluster with a new ID. A snapshot file has no cluster
    ID, and one of etcd or of 0.13.0 has no authors either.
    """
    backup, record = choice.state.entry
    in_backup, in_cluster = (
        {author.id for author in authors.decode(encoded) if author.id > authors.UNATTENDED}
        for encoded in (EtcdMeta.read(choice.past.snapshot(backup)).authors, found.authors)
    )
    if in_backup & in_cluster:
        return False
    return record.cluster_id != found.header.cluster_id if record.cluster_id else bool(in_backup and in_cluster)


def check_cluster(choice: Choice, found: Response, accept_other_cluster: bool) -> None:
    """Print how the backup's cluster differs. Raises CommandError if the state would replace another cluster's data."""
    backup, record = choice.state.entry
    if found.header.revision > FIRST_REVISION and is_from_other_cluster(choice, found):
        difference = "that backup is from another cluster" + f", {record.cluster_id:x}" * bool(record.cluster_id)
        if not accept_other_cluster:
            raise CommandError(
                f"{difference}, and would replace the data of cluster {found.header.cluster_id:x} "
                f"({member_names(found)}). Check the endpoints. If they are right, add --accept-other-cluster. "
                "Nothing was changed"
            )
        print(f"Warning: {difference}.")
    kept = dict(choice.past.snapshot(backup).items(b"meta")).get(KEPT_VERSION, b"").decode(errors="replace")
    if kept and release_of(kept) < release_of(found.cluster_version):
        print(
            f"Warning: that backup's cluster could return to etcd {kept}, but this one stays at version "
            f"{found.cluster_version}. To keep that way back, found it with --highest-cluster-version {kept}."
        )


def member_names(found: Response) -> str:
    """Return the names of the cluster's members."""
    return ", ".join(sorted(one.name for one in found.members))


def check_authentication(choice: Choice, found: Response, keeps_users: bool, without_authentication: bool) -> bool:
    """Print which users the cluster will have, and return whether that changes who has access.

    Raises CommandError if protected keys would become open to all.
    """
    in_cluster = found.has_authentication
    in_state = has_authentication(choice.past.snapshot(choice.state.entry.backup))
    if in_cluster != in_state and not (in_cluster if keeps_users else in_state) and not without_authentication:
        has, lacks = ("the cluster", "that state") if in_cluster else ("that state", "the cluster")
        alternative = ", or --restore-users for that state's users" if in_state else ""
        safe_way = ""
        if in_cluster and found.header.revision == FIRST_REVISION:
            safe_way = (
                "A cluster keeps its users only once it has had a key. So write one, as with `dualmode ctl put "
                "moved-in yes`, and repeat this command. Members with --await-restore refuse that write. "
            )
        raise CommandError(
            f"{has} has authentication enabled and {lacks} has not, so every client could read and write every key. "
            f"{safe_way}To accept open access, add --without-authentication{alternative}. Nothing was changed"
        )
    if keeps_users:
        print(
            f"The cluster keeps its {counted(found.user_count, 'user')}, its roles and its authentication setting.\n"
            "To replace them with the backup's, add --restore-users. Do that if an intruder may have changed them."
        )
    elif in_state:
        change = "stays" if in_cluster else "will be"
        print(f"Authentication {change} enabled, with the users and roles of that backup, and any passwords they had.")
    elif found.user_count:
        print(f"The users and roles of that backup replace the cluster's {counted(found.user_count, 'user')}.")
    return not keeps_users and (in_state or found.user_count > 0)


def check_login(choice: Choice, found: Response, user: str, password: str) -> None:
    """Raise CommandError if the operator's login would stop working, and with it the way to undo the restore."""
    snapshot = choice.past.snapshot(choice.state.entry.backup)
    # Without a password, the cluster has either accepted root's certificate, or has no data that an undo could save.
    needs_no_password = found.has_authentication or found.header.revision == FIRST_REVISION
    if not has_authentication(snapshot) or (needs_no_password and not user):
        return
    with suppress(DecodeError, ValueError):  # A user may have no password.
        stored = authpb.User.FromString(dict(snapshot.items(b"authUsers")).get(os.fsencode(user), b""))
        if "root" in stored.roles and bcrypt.checkpw(os.fsencode(password)[:_BCRYPT_BYTES], stored.password):
            return
    problem = f"{user} has another password or lacks the role root" if user else "authentication is enabled"
    raise CommandError(
        f"in that state, {problem}, so this command's login may be unable to undo the restore. If you can log in to "
        "that state as root, add --accept-other-password. Nothing was changed"
    )


def describe_leases(kept: Kept, keys: KeyCounts, survey: StateSurvey) -> list[str]:
    """Return the lines that say what a rewind does to the running leases and to the backup's."""
    lines = []
    if kept.leases:
        differing = f", including {survey.differing_keys} that the state lacks or has in another version"
        held = f" with their {counted(survey.kept_keys, 'key')}" if survey.kept_keys else ""
        held += differing if survey.differing_keys else ""
        lines.append(f"The running leases continue{held}. To end them instead, add --restore-leases.")
    else:
        lines.append("Warning: every running lease ends, so a lock can get a second holder before the first notices.")
    if survey.overwritten_keys:
        lines.append(f"That state has {survey.overwritten_keys} of the leased keys without a lease, and replaces them.")
    if returning := keys.with_lease - survey.displaced_keys:
        lines.append(f"That state brings back {counted(returning, 'leased key')} for one TTL, under new lease IDs.")
    return lines
