"""A JWT names its user's password, which a restore can take back and of which members can have different hashes."""

import shutil
import subprocess

import grpc
import jwt
import pytest

import dualmode
from tests.harness.cluster import ROOT_PASSWORD, Cluster
from tests.harness.grpc_client import Client, error_of
from tests.member.restore.commands import run

OLD_REVISION = grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"


@pytest.fixture
def tokens(tmp_path):
    (tmp_path / "secret").write_bytes(b"s" * 32)
    return f"jwt,sign-method=HS256,priv-key={tmp_path / 'secret'}"


@pytest.mark.parametrize("change", ["password", "role"])
def test_a_token_of_a_leaked_password_fails_when_a_restored_cluster_reaches_its_revision(tmp_path, tokens, change):
    with dualmode.Member(auth_token=tokens, bcrypt_cost=4) as lost, Client(f"{lost.host}:{lost.port}") as client:
        client.UserAdd(name="root", password="first")
        client.UserGrantRole(user="root", role="root")
        client.AuthEnable()
        run("snapshot", "save", file := tmp_path / "snapshot.db", "--user=root:first", "--endpoints", lost.url)
        client.log_in("root", "first").UserChangePassword(name="root", password="leaked")
        stolen, revision = client.log_in("root", "leaked").token, client.AuthStatus().authRevision
    run("snapshot", "restore", file, "--data-dir", tmp_path / "data")
    member = dualmode.Member(auth_token=tokens, bcrypt_cost=4, data_dir=tmp_path / "data")
    with member, Client(f"{member.host}:{member.port}") as client:
        client.log_in("root", "first")
        if change == "password":
            client.UserChangePassword(name="root", password="safe")
        else:
            client.RoleAdd(name="unrelated")
        client.token = ""
        assert client.AuthStatus().authRevision == revision
        client.token = stolen
        assert error_of(client.Range, key=b"a") == error_of(client.AuthDisable) == OLD_REVISION


@pytest.mark.full
def test_members_accept_each_others_tokens_for_a_password_from_etcd_3_4(tmp_path, tokens):
    etcd = shutil.which("etcd", path="/usr/bin")
    if not etcd or "Version: 3.4" not in subprocess.check_output([etcd, "--version"], text=True):
        pytest.skip("needs etcd 3.4, as in Debian 12's etcd-server")
    with Cluster(tmp_path) as cluster:
        cluster.start_new(dict.fromkeys("ab", (etcd,)), [f"--auth-token={tokens}"])
        cluster.enable_authentication()
        for name, member in cluster.members.items():
            cluster.stop(name)
            member.program = "dualmode"
            cluster.restart(name)
        a, b = (cluster.connect(member).log_in("root", ROOT_PASSWORD) for member in cluster.members.values())
        assert len({jwt.decode(one.token, options={"verify_signature": False})["login"] for one in (a, b)}) == 2
        a.token, b.token = b.token, a.token
        assert error_of(a.Put, key=b"a") is error_of(b.Put, key=b"b") is None
