"""What `restore` keeps of a running cluster, and when it refuses a backup."""

import io
from contextlib import nullcontext
from unittest.mock import Mock

import bcrypt
import pytest

from dualmode.api import authpb
from dualmode.backups.format.listing import RecordedBackup
from dualmode.ctl.backup import restore_preview
from dualmode.ctl.backup.restore_steps import Response
from dualmode.ctl.errors import CommandError
from dualmode.storage import authors
from dualmode.storage.authors import UNATTENDED, Author
from dualmode.storage.bbolt.dump import KEPT_VERSION
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.writer import Writer

LONG_PASSWORD = "x" * 80


def encoded_authors(ids):
    return authors.encode([Author(1, 2, one) for one in ids])


def user(name, password, role):
    hashed = bcrypt.hashpw(password.encode()[:72], bcrypt.gensalt(4)) if password else b""
    return name, authpb.User(name=name, password=hashed, roles=[role]).SerializeToString()


USERS = [
    user(b"admin", LONG_PASSWORD, "root"),
    user(b"app", "secret", "reader"),
    user(b"certified", "", "root"),
    user(b"root", "secret", "root"),
]


def chosen_backup(*, is_protected=False, cluster_id=7, author_ids=(), kept_version=b""):
    """Return the choice of a backup that has `USERS`."""
    writer = Writer(file := io.BytesIO())
    meta = {authors.META_ITEM: encoded_authors(author_ids), KEPT_VERSION: kept_version}
    buckets = {
        b"auth": [(b"authEnabled", bytes([is_protected]))],
        b"authUsers": USERS,
        b"meta": sorted(item for item in meta.items() if item[1]),
    }
    for name, items in buckets.items():
        with writer.bucket(name) as bucket:
            bucket.put_all(items)
    writer.finish()
    choice = Mock()
    choice.state.entry = RecordedBackup(Mock(), Mock(cluster_id=cluster_id))
    choice.past.snapshot.return_value = BboltFile(file.getvalue())
    return choice


def cluster(revision=2, **fields):
    return Response(header={"revision": revision, "cluster_id": 7}, **fields)


def refusal(remedy):
    """Return a context that expects a refusal that names `remedy`, or none if that is empty."""
    return pytest.raises(CommandError, match=remedy) if remedy else nullcontext()


@pytest.mark.parametrize(
    ("revision", "restore_users", "restore_leases", "kept"),
    [
        (1, False, False, (False, False)),
        (2, False, False, (True, True)),
        (2, True, False, (False, True)),
        (2, False, True, (True, False)),
        (2, True, True, (False, False)),
    ],
)
def test_users_and_leases_are_kept_only_if_every_member_can_keep_them(revision, restore_users, restore_leases, kept):
    found = cluster(revision, members=[{"name": "new", "can_keep": True}])
    decided = restore_preview.decide_kept(found, restore_users, restore_leases)
    assert (decided.is_rewind, decided.accounts, decided.leases) == (revision > 1, *kept)
    found.members.add(name="old")
    with refusal(r"Upgrade old\." * any(kept)):
        restore_preview.decide_kept(found, restore_users, restore_leases)


@pytest.mark.parametrize(
    ("cluster_id", "in_backup", "in_cluster", "is_other"),
    [
        pytest.param(7, [5], [6], False, id="the same cluster ID"),
        pytest.param(8, [], [], True, id="another cluster ID"),
        pytest.param(8, [4, 5], [5, 6], False, id="a common author under a new cluster ID"),
        pytest.param(8, [5, UNATTENDED, 0], [6, UNATTENDED, 0], True, id="only unknown authors in common"),
        pytest.param(0, [5], [6], True, id="a file with other authors"),
        pytest.param(0, [], [6], False, id="a file without authors"),
        pytest.param(0, [5], [], False, id="a cluster without authors"),
    ],
)
def test_a_backup_is_refused_only_on_evidence_of_another_cluster(capsys, cluster_id, in_backup, in_cluster, is_other):
    choice, named = chosen_backup(cluster_id=cluster_id, author_ids=in_backup), encoded_authors(in_cluster)
    with refusal("add --accept-other-cluster" * is_other):
        restore_preview.check_cluster(choice, cluster(authors=named), accept_other_cluster=False)
    restore_preview.check_cluster(choice, cluster(1, authors=named), accept_other_cluster=False)
    assert not capsys.readouterr().out
    restore_preview.check_cluster(choice, cluster(authors=named), accept_other_cluster=True)
    assert ("from another cluster" in capsys.readouterr().out) == is_other


@pytest.mark.parametrize(("kept", "warns"), [(b"", False), (b"3.5", True), (b"3.6", False), (b"3.7", False)])
def test_the_loss_of_the_way_back_to_an_older_etcd_is_announced(capsys, kept, warns):
    restore_preview.check_cluster(chosen_backup(kept_version=kept), cluster(cluster_version="3.6.0"), False)
    assert ("--highest-cluster-version" in capsys.readouterr().out) == warns


@pytest.mark.parametrize(
    ("in_cluster", "user_count", "in_state", "keeps_users", "opens_access", "changes_access"),
    [
        (False, 0, False, False, False, False),
        (False, 1, False, False, False, True),
        (False, 1, False, True, False, False),
        (False, 0, True, False, False, True),
        (False, 1, True, True, True, False),
        (True, 1, False, False, True, True),
        (True, 1, False, True, False, False),
        (True, 1, True, False, False, True),
        (True, 1, True, True, False, False),
    ],
)
def test_protected_keys_become_open_only_on_request(
    in_cluster, user_count, in_state, keeps_users, opens_access, changes_access
):
    choice, found = chosen_backup(is_protected=in_state), cluster(has_authentication=in_cluster, user_count=user_count)
    with refusal("add --without-authentication" * opens_access):
        restore_preview.check_authentication(choice, found, keeps_users, without_authentication=False)
    assert restore_preview.check_authentication(choice, found, keeps_users, True) == changes_access


@pytest.mark.parametrize("revision", [1, 2])
def test_an_empty_cluster_is_told_how_to_keep_its_users(revision):
    found = cluster(revision, has_authentication=True, user_count=1)
    with pytest.raises(CommandError, match="add --without-authentication") as raised:
        restore_preview.check_authentication(chosen_backup(), found, keeps_users=False, without_authentication=False)
    assert ("ctl put" in str(raised.value)) == (revision == 1)


@pytest.mark.parametrize(
    ("found", "name", "password", "is_refused"),
    [
        pytest.param(cluster(has_authentication=True), "root", "secret", False, id="the same password"),
        pytest.param(cluster(has_authentication=True), "admin", LONG_PASSWORD, False, id="a long password"),
        pytest.param(cluster(has_authentication=True), "root", "new", True, id="another password"),
        pytest.param(cluster(has_authentication=True), "app", "secret", True, id="a user without the role root"),
        pytest.param(cluster(has_authentication=True), "certified", "new", True, id="a user without a password"),
        pytest.param(cluster(has_authentication=True), "newcomer", "secret", True, id="an unknown user"),
        pytest.param(cluster(has_authentication=True), "", "", False, id="a certificate"),
        pytest.param(cluster(), "", "", True, id="an open cluster"),
        pytest.param(cluster(1), "", "", False, id="an empty cluster"),
    ],
)
def test_the_operator_must_be_able_to_undo_the_restore_of_a_protected_state(found, name, password, is_refused):
    restore_preview.check_login(chosen_backup(), found, name, password)
    with refusal("add --accept-other-password" * is_refused):
        restore_preview.check_login(chosen_backup(is_protected=True), found, name, password)
