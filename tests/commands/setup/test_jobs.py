"""What the jobs do to the directory."""

import datetime
import itertools
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from dualmode.commands.certs import command as certs
from dualmode.commands.certs.hosts import hosts_of
from dualmode.commands.setup import directory, jobs, validation
from dualmode.commands.setup.command import SETUP
from dualmode.commands.setup.host import file_texts, rules
from dualmode.commands.setup.host.manifest import INTERIM_CAS
from dualmode.ctl.invocation.local_tools import run_tool
from dualmode.edge.tls.revocation import RevocationList
from tests.commands.setup.deployments import (
    HOSTS,
    certificate,
    contents,
    edit,
    host_file,
    manifest,
    setup,
    user_certificate,
    write_wheels,
)


def travel(monkeypatch, days):
    moment = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days)
    monkeypatch.setattr(jobs, "_now", lambda: moment)


def serial(host, name="peer"):
    return certificate(host_file(host)[f"tls/{name}.pem"]).serial_number


def revoked(host="m1"):
    serials = RevocationList(host_file(host)["tls/crl.pem"]).serials
    assert sorted(serials) == manifest(host).revoked_serials
    return set(serials)


def test_each_host_has_its_own_keys_and_not_the_cas(cluster):
    keys = [one for host in HOSTS for one in host_file(host).values() if one.startswith(b"-----BEGIN PRIVATE")]
    assert len(set(keys)) == len(keys) == 9
    assert not any(Path("deployment/ca-key.pem").read_bytes() in one for one in host_file("m1").values())
    assert {file.stat().st_mode & 0o077 for file in (Path("deployment"), *Path("deployment").rglob("*"))} == {0}


def test_a_host_file_needs_only_the_standard_library(cluster):
    command = [sys.executable, "-I", "-S", "deployment/hosts/m1.pyz", "--help"]
    assert "--dry-run" in subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout


JOBS = {
    "build --renew": None,
    "build": ("m3]", "m3, m4]"),
    "build --remove m3": ("m3]", "m4]"),
    "build --wheels previous": None,
    "user bob --readwrite b/": None,
    "user bob --read b/ --with-password": None,
    "revoke anna": None,
    "revoke --host m2": None,
    "new-ca": None,
}


@pytest.mark.full
@pytest.mark.parametrize("job", JOBS)
def test_a_job_can_be_previewed_and_interrupted_after_any_file(cluster, job, capsys, monkeypatch):
    write_wheels("previous", "0.13.0")
    if JOBS[job]:
        edit(*JOBS[job])
    shutil.copytree("deployment", "before")
    before, store, old_serials = contents(), directory.store, {"anna": user_certificate("anna").serial_number}
    old_serials |= {host: serial(host) for host in HOSTS}
    assert (setup(f"{job} --dry-run"), contents()) == (0, before)
    assert capsys.readouterr().out.startswith("would change: ")
    for count in itertools.count():
        left = []

        def interrupted(path, changes, count=count, left=left):
            store(path, dict(list(changes.items())[:count]))
            left += list(changes)[count:]

        with monkeypatch.context() as patch:
            patch.setattr(directory, "store", interrupted)
            assert setup(job) == 0
        assert setup(job) == 0
        capsys.readouterr()
        assert (setup("build"), capsys.readouterr().out) == (0, "unchanged\n")
        assert {
            name: one for name, one in before.items() if "/issued/" in name or "/authorities/" in name
        }.items() <= contents().items()
        assert {name for name, one in old_serials.items() if one in revoked()} == set(job.split()) & old_serials.keys()
        assert len(list(Path("deployment/authorities").iterdir())) == 1 + (job == "new-ca")
        if not any(name.startswith(("issued", "authorities", "hosts", "state", "crl", "program")) for name in left):
            break
        shutil.rmtree("deployment")
        shutil.copytree("before", "deployment")


def test_init_can_be_repeated_but_replaces_no_directory(members, capsys):
    Path(".deployment.unfinished/hosts").mkdir(parents=True)
    Path(".deployment.unfinished/hosts/m9.pyz").touch()
    assert (setup("init --hosts m1,m2,m3 --wheels wheels --dry-run"), Path("deployment").exists()) == (0, False)
    assert setup("init --hosts m1,m2 --hosts m3 --wheels wheels") == 0
    before = contents()
    write_wheels("previous", "0.13.0")
    assert setup("init --hosts m1,m2,m3 --wheels wheels") == 0
    assert capsys.readouterr().out.endswith("\nunchanged\n")
    assert setup("init --hosts m1,m2,m4 --wheels wheels") == setup("init --hosts m1,m2,m3 --wheels previous") == 1
    assert setup("init --hosts m1,m2,m3 --wheels wheels --dir previous") == 1
    assert certs.main(["create", "--dir=deployment", "--force"]) == 1
    assert contents() == before
    assert "deployment/hosts/m9.pyz" not in before


@pytest.mark.parametrize(
    ("job", "change", "error"),
    [
        ("build", ("m3]", "n3]"), "no longer lists m3"),
        ("build --remove m3", None, "deleted from cluster.yml"),
        ("build --remove m9", None, "deleted from cluster.yml"),
        ("build --remove m2,m3", ("m2, m3]", "m4, m5]"), "fewer than half"),
        ("build", ("auto-compaction-retention", "auto-compaction"), "invalid options"),
        ("build", ("backup:", "backup: {BACKUP_EVERY: hourly}"), "invalid variables"),
        ("build", ("backup:", "backup: {BACKUP_FLAGS: --continous}"), "unknown flag"),
        ("build", ("backup:", "backup: {BACKUP_FLAGS: continuous}"), "is no flag"),
        ("build", ("backup:", "backup: {BACKUP_DIR: /srv}"), "reads no BACKUP_DIR"),
        ("build", ("backup:", "backup: {location: /srv}"), "reads no location"),
        ("build", ("backup:", "backup: {EVERY: 15m}"), "reads no EVERY"),
        ("build", ("backup:", "backup: {aws_region: here}"), "reads no aws_region"),
        ("build", ("backup:", "backup: {BACKUP_LOCATION: backups}"), "must be an absolute path"),
        ("build", ("backup:", "backup: {BACKUP_LOCATION: 's3://a:b@c'}"), "without credentials"),
        ("build", ("options:", "options:\n  snapshot-cont: 1"), "line 9: invalid options: snapshot-cont: unknown"),
        ("build", ("options:", "options:\n  snapshot-count: many"), "line 9: invalid options: snapshot-count"),
        ("build", ("options:", "options:\n  restore-identity: /key"), "line 9: invalid options"),
        ("build", ("options:", "options:\n  cache-bytes: 1"), "line 9: invalid options: cache-bytes has no effect"),
        ("build", ("options:", "options:\n  enable-pprof: true"), "line 9: invalid options: enable-pprof is ignored"),
        ("build", ("options:", "options:\n  quota-backend-bytes: 4"), "line 9: quota-backend-bytes is in bytes"),
        ("build", ("options:", "options:\n  Data-Dir: data"), "line 9: data-dir must be an absolute path"),
        ("build", ("options:", "options:\n  data-dir: /home/data"), "outside /home"),
        ("build", ("options:", "options:\n  log-outputs: [stderr, /etc/log]"), "log-outputs must be"),
        ("build", ("options:", "options:\n  listen-client-urls: https://0.0.0.0:4001"), "with the port 2379"),
        ("build", ("options:", "options:\n  listen-peer-urls: https://0.0.0.0:7001"), "with the port 2380"),
        ("build", ("options:", "options:\n  cluster-forbid-empty: false"), "is true on each host"),
        ("build", ("[]\n# Further names", "[p1]\nproxy-options: {wal-dir: /a}\n#"), "line 5: invalid proxy-options"),
        ("user root --with-password", None, "only to the members"),
        ("user bob --kubernetes --read a", None, "takes no prefixes"),
        ("build --wheels deployment", None, "one wheel each"),
        ("user peer --read a", None, "members' own"),
        ("user .. --read a", None, "letters, digits"),
        ("user Anna --read a", None, "cannot tell Anna"),
        ("user bob", None, "needs --read"),
        ("revoke bob", None, "knows no certificate"),
        ("revoke m1", None, "pass --host"),
        ("new-ca --force", None, "requires --finish"),
        ("build --dir wheels", None, "begin with"),
    ],
)
def test_a_mistake_changes_nothing(cluster, capsys, job, change, error):
    if change:
        edit(*change)
    before = contents()
    assert setup(job) != 0
    assert (error in capsys.readouterr().err, contents(), cluster.users) == (True, before, ["root", "anna"])


@pytest.mark.parametrize("file", ["crl.pem", "state.json", "authorities/00001.pem", "issued/users/anna/00001.pem"])
def test_a_damaged_directory_is_named(cluster, capsys, file):
    Path("deployment", file).write_text("damaged")
    assert setup("build") == 1
    assert f"{file} in the directory is missing or damaged" in capsys.readouterr().err


def test_no_user_is_issued_while_authentication_is_off(cluster):
    cluster.is_auth_enabled = False
    assert (setup("user bob --read b"), Path("deployment/users/bob").exists()) == (1, False)


@pytest.mark.parametrize(("days", "is_renewed"), [(240, False), (246, True), (400, True)])
def test_a_renewal_keeps_the_revocations(cluster, monkeypatch, days, is_renewed):
    setup("user bob --read b/")
    first = user_certificate("bob").serial_number
    setup("build --renew")
    both = {first, user_certificate("bob").serial_number}
    setup("revoke bob")
    before, earlier = (serial("m1"), user_certificate("anna")), manifest("m1")
    travel(monkeypatch, days)
    assert setup("build") == 0
    assert (serial("m1") != before[0], user_certificate("anna") != before[1]) == (is_renewed, is_renewed)
    assert (manifest("m1").built_at > earlier.built_at) == is_renewed
    assert (revoked(), len(both), Path("deployment/users/bob").exists()) == (both, 2, False)


def test_a_later_file_is_newer_even_if_the_clock_goes_back(cluster, monkeypatch):
    earlier = manifest("m1").built_at
    travel(monkeypatch, -0.001)
    edit("1h", "2h")
    setup("build")
    assert manifest("m1").built_at > earlier


def test_a_list_that_is_appended_to_the_directorys_counts(cluster):
    shutil.copytree("deployment", "backup")
    setup("revoke anna")
    serials, newer = revoked(), host_file("m1")["tls/crl.pem"]
    shutil.rmtree("deployment")
    shutil.copytree("backup", "deployment")
    with Path("deployment/crl.pem").open("ab") as file:
        file.write(newer)
    assert (setup("build"), revoked()) == (0, serials)


def test_an_older_copy_has_another_history_and_revokes_the_certificate_in_use(cluster):
    shutil.copytree("deployment", "backup")
    setup("build --renew")
    applied, hosts_own = manifest("m1"), certificate(host_file("m1")["tls/client-root.pem"])
    cluster.connect(in_use := user_certificate("anna"))
    shutil.rmtree("deployment")
    shutil.copytree("backup", "deployment")
    cluster.connect(hosts_own)
    assert (setup("revoke root"), hosts_own.serial_number in revoked()) == (0, False)
    assert (setup("revoke anna"), in_use.serial_number in revoked()) == (0, True)
    assert [one in manifest("m1").history for one in applied.history] == [True, False]


def test_a_user_that_an_older_copy_has_renewed_stays_revoked(cluster, capsys):
    setup("user bob --read b/")
    shutil.copytree("deployment", "backup")
    setup("revoke bob")
    in_force = host_file("m1")["tls/crl.pem"]
    shutil.rmtree("deployment")
    shutil.copytree("backup", "deployment")
    setup("build --renew")
    renewed = user_certificate("bob").serial_number
    with Path("deployment/crl.pem").open("ab") as file:
        file.write(in_force)
    assert setup("build") == 0
    assert (renewed in revoked(), Path("deployment/users/bob").exists()) == (True, False)
    assert "`dualmode setup user bob`" in capsys.readouterr().err
    assert (setup("user bob"), setup("build")) == (0, 0)
    assert not revoked() & {user_certificate(name).serial_number for name in ("anna", "bob")}


def test_the_backup_jobs_variables_reach_the_hosts(cluster):
    edit("backup:", "backup: {BACKUP_KEEP: '7d,4w', BACKUP_FLAGS: --continuous --encrypt-for /key, AWS_REGION: local}")
    assert setup("build") == 0
    assert b"\nBACKUP_FLAGS='--continuous --encrypt-for /key'\nAWS_REGION=local\n" in host_file("m2")["client.env"]


def test_aliases_change_only_the_server_certificates(cluster):
    peer = serial("m1")
    for old, new, names in (
        ("aliases: []", "aliases: [etcd, 10.0.0.9]", ["etcd", "10.0.0.9"]),
        ("etcd, ", "", ["10.0.0.9"]),
    ):
        edit(old, new)
        setup("build")
        assert (hosts_of(certificate(host_file("m1")["tls/server.pem"])), serial("m1")) == (["m1", *names], peer)


def test_a_removed_host_gets_a_file_without_keys_and_can_return(cluster):
    old = serial("m3")
    edit("m3]", "m4]")
    setup("build --remove m3")
    assert (manifest("m3").is_leaving, manifest("m1").removed, "tls/peer-key.pem" in host_file("m3")) == (
        True,
        ["m3"],
        False,
    )
    edit("m4]", "m4, m3]")
    setup("build")
    assert (manifest("m1").removed, old in revoked(), serial("m3") in revoked()) == ([], True, False)


def test_status_names_what_differs_and_what_was_not_checked(cluster, capsys):
    def lines(status):
        capsys.readouterr()
        assert setup("status") == status
        return capsys.readouterr().out.splitlines()

    assert lines(0)[0] == "m1: follower, dualmode 0.14.0, up to date"
    edit("1h", "2h")
    assert setup("status") == 1
    setup("revoke anna")
    cluster.apply("m2")
    assert "differs in its options, revocations;" in lines(1)[0]
    cluster.apply()
    del cluster.applied["m3"]
    assert (lines(1)[2], "its voters are m1, m2" in lines(1)[0]) == ("m3: not checked: down", True)
    cluster.apply()
    for severity, status in (("critical", 1), ("warning", 0), ("note", 0)):
        cluster.findings = [{"summary": "slow", "severity": severity}]
        assert ("slow" in lines(status)[0]) == (severity != "note")
    cluster.is_auth_enabled = False
    assert "Authentication: off" in lines(1)
    cluster.is_auth_enabled = True
    write_wheels("previous", "0.13.0")
    for wheels in ("previous", "wheels"):
        setup(f"build --wheels {wheels}")
        assert "differs in its program" in lines(1)[0]
        cluster.apply()
        assert "up to date" in lines(wheels == "previous")[0]


def test_a_release_before_the_last_one_is_not_installed(cluster, capsys):
    write_wheels("older", "0.12.0")
    assert setup("build --wheels older") == 1
    assert "only 0.13.0 or later" in capsys.readouterr().err


@pytest.mark.parametrize("remedy", ["user anna --read a/", "revoke anna"])
def test_status_names_a_user_that_a_restore_has_removed(cluster, capsys, remedy):
    cluster.users.remove("anna")
    assert (setup("status"), "The cluster has no user anna" in capsys.readouterr().out) == (1, True)
    assert setup(remedy) == 0
    cluster.apply()
    assert (setup("status"), "no user" in capsys.readouterr().out) == (0, False)


def test_status_names_the_expiry_of_the_certificate_that_an_application_uses(cluster, capsys, monkeypatch):
    old = user_certificate("anna")
    cluster.connect(old)
    travel(monkeypatch, 300)
    setup("build")
    cluster.apply()
    setup("status")
    printed = capsys.readouterr().out
    assert f"Next expiry: {old.not_valid_after_utc:%F}, the certificate that anna connects with" in printed
    assert "anna has connected with an earlier" in printed
    cluster.connect(user_certificate("anna"))
    setup("status")
    assert "earlier" not in capsys.readouterr().out


def trusted_count():
    return host_file("m1")["tls/ca.pem"].count(b"BEGIN")


def test_the_old_ca_stays_until_members_and_users_have_left_it(cluster, capsys):
    def obstacles():
        capsys.readouterr()
        assert (setup("new-ca --finish"), trusted_count()) == (1, 2)
        return capsys.readouterr().err

    old = user_certificate("anna")
    setup("user bob --read b/")
    setup("new-ca")
    cluster.apply("m1")
    del cluster.applied["m3"]
    assert all(text in obstacles() for text in ("m2 has not applied", "m3 is not checked", "bob has not connected"))
    setup("revoke bob")
    cluster.apply()
    cluster.connect(old, is_connected=True)
    cluster.connect(user_certificate("anna"))
    assert obstacles().splitlines()[1:-1] == ["  anna is connected, or was last, with a certificate from the old CA"]
    cluster.clients[0]["is_connected"] = False
    presented = serial("m1")
    assert (setup("new-ca --finish"), trusted_count(), serial("m1"), len(revoked())) == (0, 1, presented, 2)
    capsys.readouterr()
    assert (setup("new-ca --finish"), capsys.readouterr().out.split()[0]) == (0, "unchanged")


def test_an_expired_ca_is_replaced_in_one_step(cluster, capsys, monkeypatch):
    travel(monkeypatch, 5000)
    assert setup("build") == 1
    assert "the CA expired" in capsys.readouterr().err
    assert (setup("new-ca"), trusted_count(), len(manifest("m1").authorities)) == (0, 1, 2)


def copy_host(host="m1"):
    for name, content in host_file(host).items():
        Path("recovered", name).parent.mkdir(parents=True, exist_ok=True)
        Path("recovered", name).write_bytes(content)


def test_a_lost_directory_is_replaced_with_its_settings_and_revocations(cluster, capsys):
    edit("1h", "2h")
    setup("revoke anna")
    serials, settings = revoked(), Path("deployment/cluster.yml").read_bytes()
    copy_host()
    Path("recovered/manifest.json").rename("recovered/applied.json")
    history = manifest("m1").history
    shutil.rmtree("deployment")
    assert setup("init --adopt recovered --wheels wheels") == 1
    assert "pass --new-ca" in capsys.readouterr().err
    assert setup("init --adopt recovered --new-ca --wheels wheels") == 0
    assert (revoked(), Path("deployment/cluster.yml").read_bytes()) == (serials, settings)
    assert ("tls/peer.pem" in host_file("m1"), trusted_count()) == (False, 2)
    assert (setup("revoke root"), set(history) < set(manifest("m1").history)) == (1, True)
    for is_waiting in (True, False):
        assert (setup("new-ca --finish --force"), trusted_count(), revoked()) == (0, 1, serials)
        key_id, root = bytes.fromhex(manifest("m1").awaited_key_id), user_certificate("root").tbs_certificate_bytes
        assert (INTERIM_CAS in host_file("m1"), bool(key_id), key_id in root) == (is_waiting, is_waiting, True)
        assert "tls/peer.pem" in host_file("m1")
        assert ("is unfinished" if is_waiting else "gone once all hosts") in capsys.readouterr().out.splitlines()[-1]


@pytest.fixture
def by_hand(members):
    certs.main(["create", "--dir=tls", "--hosts=m1,m2,m3,etcd", "--client-cn=root,anna,bob"])
    certs.main(["revoke", "--dir=tls", "tls/client-bob.pem"])
    security = {"trusted-ca-file": "/etc/dualmode/ca.pem", "crl-file": "/etc/dualmode/crl.pem"}
    return {
        "name": "m1",
        "cluster-hosts": "m1,m2,m3",
        "cluster-size": 3,
        "cluster-forbid-empty": True,
        "snapshot-count": 20000,
        "listen-client-urls": "https://0.0.0.0:4001",
        "advertise-client-urls": "https://m1:4001",
        "initial-advertise-peer-urls": "https://m1:2380",
        "client-transport-security": security,
        "peer-transport-security": dict(security),
    }


def test_an_adoption_keeps_the_ca_the_users_and_the_options(by_hand):
    Path("tls/member.yml").write_text(yaml.safe_dump(by_hand))
    old = {
        name: certificate(Path(f"tls/{name}.pem").read_bytes()) for name in ("ca", "peer", "client-anna", "client-bob")
    }
    assert setup("init --adopt tls --wheels wheels") == 0
    settings = yaml.safe_load(Path("deployment/cluster.yml").read_text())
    assert settings == {
        "hosts": HOSTS,
        "proxies": [],
        "aliases": ["etcd"],
        "options": {"snapshot-count": 20000},
        "backup": None,
        "client-port": 4001,
    }
    assert (certificate(host_file("m2")["tls/ca.pem"]), user_certificate("anna")) == (old["ca"], old["client-anna"])
    assert (revoked(), Path("deployment/users/bob").exists()) == ({old["client-bob"].serial_number}, False)
    assert not manifest("m1").enables_auth
    setup("revoke --host m3")
    assert old["peer"].serial_number in revoked()


def test_revoking_an_adopted_user_covers_the_certificates_that_members_have_seen(by_hand, members):
    members.connect(earlier := certificate(Path("tls/client-anna.pem").read_bytes()))
    Path("tls/client-anna.pem").unlink()
    Path("tls/member.yml").write_text(yaml.safe_dump(by_hand))
    setup("init --adopt tls --wheels wheels")
    members.apply()
    assert (setup("revoke anna"), earlier.serial_number in revoked()) == (0, True)


@pytest.mark.parametrize(
    ("change", "missing", "error"),
    [
        ({}, "crl.pem", "copy it into the directory as crl.pem"),
        ({}, "peer.pem", "needs the members' peer.pem"),
        ({}, "member.yml", "has no member.yml"),
        ({"advertise-client-urls": "https://first:4001"}, "", "cluster-hosts must list each member"),
        ({"cluster-size": 5}, "", "cluster-hosts must list each member"),
        ({"peer-transport-security": None}, "", "TLS on both ports"),
        ({"peer-transport-security": {"trusted-ca-file": "other.pem"}}, "", "the same trusted-ca-file"),
        ({"logger": "zap"}, "", "--adopt: member.yml: invalid options: logger is ignored"),
        ({"audit-log": "audit.log"}, "", "Correct that in this copy, and in member.yml on each host"),
    ],
)
def test_a_cluster_that_would_lose_something_is_not_adopted(by_hand, capsys, change, missing, error):
    Path("tls/member.yml").write_text(yaml.safe_dump(by_hand | change))
    if missing:
        Path("tls", missing).unlink()
    assert (setup("init --adopt tls --wheels wheels"), Path("deployment").exists()) == (1, False)
    assert error in capsys.readouterr().err


def test_a_member_starts_only_once_the_disks_of_its_directories_are_mounted(cluster):
    assert file_texts.drop_in(manifest("m1")).endswith("'\n")
    edit("options:", "options:\n  data-dir: /srv/our data\n  wal-dir: /mnt/100%")
    assert setup("build") == 0
    assert '[Unit]\nRequiresMountsFor="/srv/our data" "/mnt/100%%"\n' in file_texts.drop_in(manifest("m1"))


def test_the_backup_job_gets_the_variables_of_a_bucket_and_of_an_http_proxy(cluster):
    edit("backup:", "backup: {AWS_REGION: here, https_proxy: http://127.0.0.1:3128}")
    assert setup("build") == 0
    assert b"AWS_REGION=here\nhttps_proxy=http://127.0.0.1:3128\n" in host_file("m1")["client.env"]


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_git_ignores_a_new_directory_until_its_owner_decides_otherwise(cluster):
    def untracked():
        return subprocess.check_output(["git", "status", "--porcelain", "-uall", "deployment"], text=True)

    subprocess.run(["git", "init", "-q"], check=True)
    assert not untracked()
    Path("deployment/.gitignore").unlink()
    assert setup("build --renew") == 0
    assert "ca-key.pem" in untracked()


def test_no_chain_leads_to_the_old_ca_once_that_is_dropped(cluster):
    def lengths():
        files = [*map(host_file("m1").get, ("tls/server.pem", "tls/peer.pem"))]
        files.append(Path("deployment/users/anna/client.pem").read_bytes())
        return {one.count(b"BEGIN CERTIFICATE") for one in files}

    assert (setup("new-ca"), lengths()) == (0, {2})
    before = serial("m1")
    assert (setup("new-ca --finish --force"), lengths(), serial("m1")) == (0, {1}, before)


def test_a_ca_that_is_not_valid_yet_issues_nothing(members, capsys, monkeypatch):
    with monkeypatch.context() as patch:
        travel(patch, 1)
        assert setup("init --hosts m1,m2,m3 --wheels wheels") == 0
    before = contents()
    assert (setup("build"), contents()) == (1, before)
    assert "the CA is not valid before" in capsys.readouterr().err
    assert setup("init --hosts m1,m2,m3 --wheels wheels --dir again") == 0


def test_a_host_file_names_the_python_that_it_needs(cluster):
    older = "import runpy, sys; sys.version_info = (3, 9, 25); runpy.run_path(sys.argv[1], run_name='__main__')"
    command = [sys.executable, "-I", "-S", "-c", older, "deployment/hosts/m1.pyz", "--help"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr.count("\n"), "Python 3.11 or later" in done.stderr) == (1, 1, True)


@pytest.mark.parametrize(("name", "host"), [("first", "m1"), ("M1", "M1")])
def test_a_member_with_another_name_than_its_host_is_adopted_and_renamed(by_hand, capsys, name, host):
    by_hand |= {"name": name, "advertise-client-urls": f"https://{host}:4001"}
    Path("tls/member.yml").write_text(yaml.safe_dump(by_hand))
    assert (setup("init --adopt tls --wheels wheels"), "is renamed" in capsys.readouterr().out) == (0, True)
    wanted = yaml.safe_load(host_file("m1")["member.yml"])
    rules.check_options(by_hand, wanted, is_edited=True, is_moved=False)
    assert wanted["name"] == "m1"


def test_a_copy_is_up_to_date_and_its_users_load_their_own_keys(cluster, capsys):
    shutil.copytree("deployment", "a copy")
    assert (run_tool(SETUP, ["build", "--dir=a copy"]), capsys.readouterr().out) == (0, "unchanged\n")
    for user in ("root", "anna"):
        script = f'. "a copy/users/{user}/client.env"; cd /; echo "$ETCDCTL_KEY"'
        printed = subprocess.check_output(["bash", "-c", script], text=True)
        assert printed == f"{Path.cwd()}/a copy/users/{user}/client-key.pem\n"
    script = '. deployment/users/root/client.env; cd /; test -f "$ETCDCTL_KEY"'
    assert subprocess.run(["sh", "-c", script], check=False).returncode == 0


def test_a_clone_becomes_private_again(cluster, capsys):
    Path("deployment").chmod(0o755)
    Path("deployment/ca-key.pem").chmod(0o644)
    assert (setup("build"), capsys.readouterr().out) == (0, "changed: permissions\n")
    assert {Path("deployment", name).stat().st_mode & 0o077 for name in ("", "ca-key.pem")} == {0}


def test_a_merge_of_two_copies_keeps_the_revocations_of_both(cluster):
    setup("user bob --read b/")
    both = {user_certificate(name).serial_number for name in ("anna", "bob")}
    shutil.copytree("deployment", "theirs")
    assert setup("revoke anna") == setup("revoke bob --dir theirs") == 0
    shutil.copytree("theirs", "deployment", dirs_exist_ok=True)
    assert (setup("build"), revoked(), Path("deployment/users/anna").exists()) == (0, both, False)


def test_a_host_has_a_file_under_its_spelling_until_it_is_removed(cluster, capsys):
    edit("m3]", "m3, DB4]")
    setup("build")
    assert host_file("DB4") == host_file("db4")
    edit(", DB4]", "]")
    setup("build --remove DB4")
    assert manifest("DB4").is_leaving
    capsys.readouterr()
    assert (setup("build --renew"), "db4" in capsys.readouterr().out.lower()) == (0, False)


def test_members_get_a_buckets_variables_only_to_restore_from_it(cluster):
    edit("backup:", "backup-hosts: [m2]\nbackup: {BACKUP_LOCATION: 's3://a/b', AWS_SECRET_ACCESS_KEY: first}")
    setup("build")
    assert [manifest(host).has_backup_job for host in HOSTS] == [False, True, False]
    assert "bucket.env" not in host_file("m1")
    edit("options:", "options:\n  restore-from: s3://a/b")
    setup("build")
    options = host_file("m1")["member.yml"]
    assert (host_file("m1")["bucket.env"], b"first" in options) == (b"AWS_SECRET_ACCESS_KEY=first\n", False)
    edit("first", "second")
    setup("build")
    assert host_file("m1")["member.yml"] != options


def test_the_paths_in_the_options_are_checked_on_the_host(cluster):
    edit("options:", "options:\n  log-outputs: stderr,/var/log/a\n  restore-from: /srv\n  restore-identity: /etc/key")
    setup("build")
    assert (manifest("m1").written_paths, manifest("m1").read_paths) == (["/var/log/a"], ["/etc/key"])


@pytest.mark.parametrize(("name", "remedy"), [("anna", "revoke"), ("anna", "user"), ("root", "user"), ("anna", "")])
def test_a_revocation_ends_a_password_that_setup_has_not_set(cluster, capsys, name, remedy):
    cluster.passwords[name], cluster.is_reachable = "by hand", not remedy
    assert setup(f"revoke {name}") == bool(remedy)
    cluster.is_reachable = True
    cluster.apply()
    if remedy:
        assert (setup("build"), setup("status")) == (0, 1)
        assert f"The password of {name} may still be valid" in capsys.readouterr().out
        assert setup(f"{remedy} {name}") == 0
        cluster.apply()
    assert (cluster.passwords[name], setup("status")) == ("", 0)


@pytest.mark.parametrize(
    "change",
    [
        ("options:", "options:\n  logger: zap"),
        ("options:", "options:\n  enable-v2: false"),
        ("options:", "options:\n  cluster-forbid-empty: false"),
        ("backup:", "backup: {BACKUP_DIR: /srv}"),
    ],
)
def test_a_setting_that_0_13_0_has_built_blocks_neither_a_revocation_nor_status(cluster, capsys, monkeypatch, change):
    old = user_certificate("anna").serial_number
    edit(*change)
    with monkeypatch.context() as as_in_0_13_0:
        as_in_0_13_0.setattr(validation, "check", lambda settings: None)
        assert setup("build") == 0
    assert (setup("revoke anna"), old in revoked()) == (0, True)
    assert "warning: cluster.yml: line" in capsys.readouterr().err
    cluster.apply()
    assert setup("status") == 1
    printed = capsys.readouterr().out
    assert ("m1: follower, dualmode 0.14.0, up to date" in printed, "cluster.yml: line" in printed) == (True, True)
    assert setup("build") == 1


@pytest.mark.parametrize("option", ["snapshot-count: many", "quota-backend-bytes: 8"])
def test_a_revocation_gives_the_hosts_no_edit_that_a_build_would_refuse(cluster, capsys, option):
    edit("options:", f"options:\n  {option}")
    before = contents()
    assert (setup("revoke anna"), "line 9: " in capsys.readouterr().err, contents()) == (1, True, before)


def test_a_user_before_the_hosts_files_gets_a_hint(cluster, capsys):
    cluster.is_reachable = False
    assert (setup("user bob --read b/"), "Apply the hosts' files" in capsys.readouterr().err) == (1, True)
