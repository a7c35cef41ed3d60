"""Proxies as hosts, and the passwords with which they log in for their clients."""

import shutil
from pathlib import Path

import pytest

from dualmode.commands.setup.host.manifest import INTERIM_CAS
from dualmode.edge.tls.certificates import common_name
from tests.commands.setup.deployments import certificate, edit, host_file, manifest, setup, write_wheels


@pytest.fixture
def proxied(cluster, capsys):
    """Return a cluster with the proxy p1, and with the user bob, who has a password."""
    edit("proxies: []", "proxies: [p1]")
    edit("backup:", "backup: {AWS_SECRET_ACCESS_KEY: hunter2}")
    assert setup("user bob --read b/ --with-password") == 0
    cluster.apply()
    assert password() not in "".join(capsys.readouterr())
    return cluster


def password():
    return Path("deployment/users/bob/password").read_text()


def logins():
    return host_file("p1")["tls/passwords"].decode().splitlines()[1:]


def status(capsys):
    capsys.readouterr()
    return setup("status"), capsys.readouterr().out


def test_a_proxy_has_no_identity_and_no_secret_but_its_clients_passwords(proxied):
    file = host_file("p1")
    assert (common_name(file["tls/client.pem"]), logins()) == ("", [f"bob:{proxied.passwords['bob']}"])
    assert [name for name in file if name.endswith("-key.pem")] == ["tls/server-key.pem", "tls/client-key.pem"]
    assert not any(b"hunter2" in content for content in file.values())
    assert not any(password().encode() in content for content in host_file("m1").values())
    endpoints = [Path(f"deployment/users/{name}/client.env").read_text().split()[0] for name in ("bob", "anna")]
    assert [one.count("https://") for one in endpoints] == [1, 3]


@pytest.mark.parametrize(
    ("job", "difference"),
    [
        ("build --renew", "certificates"),
        ("revoke anna", "revocations"),
        ("new-ca", "CAs, certificates"),
        ("build --wheels next", "program"),
        ("user carl --read c/ --with-password", "passwords"),
    ],
)
def test_every_job_covers_the_proxies(proxied, capsys, job, difference):
    write_wheels("next", "0.14.1")
    assert setup(job) == 0
    proxied.apply("m1", "m2", "m3")
    code, printed = status(capsys)
    assert (code, f"p1: proxy, differs in its {difference}; apply p1.pyz" in printed) == (1, True)
    proxied.apply()
    assert status(capsys)[0] == 0


def test_a_proxy_that_reports_nothing_is_not_called_up_to_date(proxied, capsys):
    write_wheels("previous", "0.13.0")
    setup("build --wheels previous")
    proxied.apply()
    code, printed = status(capsys)
    assert (code, "p1: proxy, healthy; its files and clients are not checked" in printed) == (1, True)
    setup("build --wheels wheels")
    assert "p1: proxy, differs in its program" in status(capsys)[1]


@pytest.mark.parametrize("is_reachable", [True, False])
def test_a_revocation_ends_the_password_too(proxied, capsys, is_reachable):
    leaked, proxied.is_reachable = password(), is_reachable
    assert (setup("revoke bob"), logins(), Path("deployment/users/bob").exists()) == (not is_reachable, [], False)
    proxied.is_reachable = True
    proxied.apply()
    if not is_reachable:
        code, printed = status(capsys)
        assert (code, "run `dualmode setup revoke bob`" in printed) == (1, True)
        assert setup("revoke bob") == 0
    assert (proxied.passwords["bob"] == leaked, status(capsys)[0]) == (False, 0)


@pytest.mark.parametrize("jobs", [["revoke bob"], ["revoke --host p1", "user bob"]])
def test_an_older_copy_of_the_directory_does_not_bring_back_a_leaked_password(proxied, capsys, jobs):
    shutil.copytree("deployment", "older")
    leaked = password()
    assert not any(map(setup, jobs))
    proxied.apply()
    assert (setup("user bob --dir older"), proxied.passwords["bob"] == leaked) == (1, False)
    assert "append that host's /etc/dualmode/tls/crl.pem" in capsys.readouterr().err
    with Path("older/crl.pem").open("ab") as file:
        file.write(host_file("m1")["tls/crl.pem"])
    assert (setup("user bob --dir older"), proxied.passwords["bob"] == leaked) == (0, False)


def test_a_stored_password_that_the_cluster_refuses_is_never_set_again(proxied):
    """No member knows of the revocation yet, so nothing shows that the copy is older."""
    shutil.copytree("deployment", "older")
    leaked = password()
    assert (setup("revoke bob"), setup("user bob --dir older")) == (0, 0)
    assert leaked != proxied.passwords["bob"] == Path("older/users/bob/password").read_text()


@pytest.mark.parametrize("admission", ["", "user bob", "user bob --with-password"])
def test_status_fails_if_a_restore_has_brought_back_a_revoked_password(proxied, capsys, admission):
    backup, leaked = dict(proxied.passwords), password()
    setup("revoke bob")
    if admission:
        setup(admission)
    proxied.apply()
    assert status(capsys)[0] == 0
    proxied.passwords = backup
    code, printed = status(capsys)
    remedy = "user bob" if admission else "revoke bob"
    assert (code, f"run `dualmode setup {remedy}`" in printed) == (1, True)
    assert setup("status --dir deployment/users/root") == 1
    setup(remedy)
    proxied.apply()
    assert (proxied.passwords["bob"] == leaked, status(capsys)[0]) == (False, 0)


def test_the_passwords_of_a_revoked_proxy_must_be_replaced(proxied, capsys):
    leaked, old = password(), certificate(host_file("p1")["tls/client.pem"]).serial_number
    assert (setup("revoke --host p1"), old in manifest("m1").revoked_serials) == (0, True)
    proxied.apply()
    code, printed = status(capsys)
    assert (code, "run `dualmode setup user bob`" in printed) == (1, True)
    assert setup("user bob") == 0
    proxied.apply()
    assert (status(capsys)[0], password() == proxied.passwords["bob"] != leaked) == (0, True)


def test_a_user_whose_password_a_restore_has_replaced_gets_a_new_one(proxied, capsys):
    before, proxied.passwords["bob"] = password(), "earlier"
    code, printed = status(capsys)
    assert (code, "another password for bob" in printed) == (1, True)
    assert (setup("user bob --dry-run"), "has a new password" in capsys.readouterr().out) == (0, False)
    assert (setup("user bob"), "has a new password" in capsys.readouterr().out) == (0, True)
    assert "apply p1.pyz" in status(capsys)[1]
    proxied.apply()
    assert (proxied.passwords["bob"], password() == before, status(capsys)[0]) == (password(), False, 0)


def test_a_removed_proxy_is_revoked(proxied, capsys):
    serial = certificate(host_file("p1")["tls/client.pem"]).serial_number
    edit("[p1]", "[]")
    assert (setup("build"), "--remove p1" in capsys.readouterr().err) == (1, True)
    assert (setup("build --remove p1"), serial in manifest("m1").revoked_serials) == (0, True)
    assert (manifest("p1").is_leaving, "tls/passwords" in host_file("p1")) == (True, False)


def test_a_member_does_not_become_a_proxy_in_one_step(proxied, capsys):
    edit("m3]", "m4]")
    edit("[p1]", "[p1, m3]")
    assert (setup("build"), "m3 cannot change between" in capsys.readouterr().err) == (1, True)


def test_a_lost_directory_locks_out_no_client_of_a_proxy(proxied, capsys):
    before, passwords = logins(), host_file("p1")["tls/passwords"]
    for name, content in host_file("m1").items():
        Path("recovered", name).parent.mkdir(parents=True, exist_ok=True)
        Path("recovered", name).write_bytes(content)
    shutil.rmtree("deployment")
    assert setup("init --adopt recovered --new-ca --wheels wheels") == 1
    assert "/etc/dualmode/tls/passwords from a proxy" in capsys.readouterr().err
    Path("recovered/passwords").write_bytes(passwords)
    assert (setup("init --adopt recovered --new-ca --wheels wheels"), logins()) == (0, before)
    assert (setup("user bob"), logins() == before) == (0, False)
    setup("new-ca --finish --force")
    assert (INTERIM_CAS in host_file("p1"), bool(manifest("m1").awaited_key_id)) == (True, True)


def test_kube_apiserver_gets_the_role_root_and_its_flags(proxied, capsys):
    assert setup("user api --kubernetes --with-password") == 0
    printed = capsys.readouterr().out
    assert ("role root for api" in printed, "\n--etcd-servers=https://p1:2379\n" in printed) == (True, True)
