"""Mistakes, monitoring, proxies, a bucket and a move from etcd, by docs/systemd.md.

The tests share one cluster. Each leaves it as it has found it, so that each can also run alone.
"""

import json
import re
import time
from contextlib import closing

import pytest

from tests.campaigns.runbooks.page import ROOT
from tests.releases import LAST_RELEASE
from tests.system.platforms import administrator
from tests.system.platforms.administrator import APPLY, MANUAL, PREFIX, Administrator
from tests.system.platforms.applications import Applications
from tests.system.platforms.checks import long_scenario
from tests.system.platforms.machines import GATEWAY

pytestmark = [long_scenario, pytest.mark.timeout(3000)]

BUILD, STATUS = "dualmode setup build", "dualmode setup status"
MEMBERS, ROOT_USER = ("m1", "m2", "m3"), "deployment/users/root"
#: Copies the wheels, with a member that fails only when it starts.
BREAK_PROGRAM = """rm -rf broken; mkdir broken; cp build/wheels/*.whl broken; python3 -c '
import glob, zipfile
[path] = glob.glob("broken/dualmode-*")
with zipfile.ZipFile(path) as old:
    files = {name: old.read(name) for name in old.namelist()}
files["dualmode/member/start.py"] += b"raise RuntimeError(\\"a broken release\\")"
with zipfile.ZipFile(path, "w") as new:
    [new.writestr(*item) for item in files.items()]'"""


@pytest.fixture(scope="module")
def enclosure(directory):
    with administrator.office(directory, [LAST_RELEASE], ("kube-apiserver", "rclone")) as enclosure:
        yield enclosure


@pytest.fixture(scope="module")
def cluster(enclosure):
    with closing(Administrator(enclosure)) as admin:
        admin.boot(*MEMBERS)
        set_up(admin)
        yield admin


@pytest.fixture
def admin(cluster):
    cluster.run("cp deployment/cluster.yml usual.yml")
    yield cluster
    cluster.run(f"cp usual.yml deployment/cluster.yml; {BUILD} --wheels build/wheels")
    cluster.apply(killed="")


def set_up(admin):
    admin.run(MANUAL["Setting up"])
    admin.apply(killed="")
    admin.run(MANUAL["Adding a user"])


def set_option(admin, line, key="options"):
    admin.edit(f"s|^{key}:|&\\n  {line}|")


def processes(admin):
    return [admin.hosts[host].run("systemctl show -P MainPID dualmode") for host in MEMBERS]


def at(host, admin, directory, words):
    return admin.as_user(directory, f"--endpoints https://{host}:2379 {words}")


@pytest.mark.parametrize(
    ("option", "wheels", "reason"),
    [
        pytest.param(
            "listen-metrics-urls: http://127.0.0.1:22", "build/wheels", "127.0.0.1:22", id="a privileged port"
        ),
        pytest.param("client-cert-allowed-cn: nobody", "build/wheels", "has not served for", id="root is shut out"),
        pytest.param("snapshot-count: 20000", "broken", "a broken release", id="a broken program"),
    ],
)
def test_a_change_that_prevents_a_start_undoes_itself(admin, option, wheels, reason):
    installed = "cat /etc/dualmode/member.yml; readlink /usr/local/bin/dualmode"
    before, others = admin.hosts["m1"].run(installed), processes(admin)[1:]
    admin.run("dualmode setup user intern --read billing/; rm -rf intern; cp -r deployment/users/intern intern")
    set_option(admin, option)
    admin.run(f"{BREAK_PROGRAM}; {BUILD} --wheels {wheels}; dualmode setup revoke intern")
    with admin.application(reason):
        began_at = time.time()
        result = admin.attempt(APPLY)
        assert (result.returncode, reason in result.stderr, "serves again" in result.stderr) == (1, True, True)
        admin.run(admin.as_user(ROOT_USER, "endpoint health"))
        stops = admin.hosts["m1"].run(
            f"journalctl -q -u dualmode -o short-unix --since @{began_at:.0f} | grep Stopping"
        )
        seconds = time.time() - float(stops.split()[0])
        print(f"all three members serve {seconds:.0f} s after the first has stopped")
        assert seconds < 120
    assert (admin.hosts["m1"].run(installed), processes(admin)[1:]) == (before, others)
    admin.hosts["m1"].run("! ls /root/m1.pyz")
    admin.refused(at("m1", admin, "intern", "get billing/"), "may be revoked")
    assert "it has undone m1.pyz" in admin.attempt(f"timeout 60 {STATUS} --wait 10m").stdout


def test_an_interrupted_undo_is_finished_by_the_same_command(admin):
    before = admin.hosts["m1"].run("cat /etc/dualmode/member.yml")
    set_option(admin, "listen-metrics-urls: http://127.0.0.1:22")
    admin.run(BUILD)
    for step in (12, 15, 11, 14, 17):
        admin.attempt(admin.on("m1", f"python3 /root/kill_at.py {step} m1.pyz"))
    assert "serves again" in admin.attempt(admin.on("m1", "python3 m1.pyz")).stderr
    assert admin.hosts["m1"].run("cat /etc/dualmode/member.yml") == before


def test_a_path_is_checked_as_the_members_user(admin):
    set_option(admin, "log-outputs: /var/log/dualmode.log")
    admin.run(BUILD)
    for flag in ("--dry-run", ""):
        admin.refused(admin.on("m1", f"python3 m1.pyz {flag}"), "the user dualmode cannot write /var/log/dualmode.log")


def test_status_is_true_from_a_monitoring_machine_and_its_advice_cures(admin, enclosure):
    for number, host in enumerate(MEMBERS, 1):
        enclosure.start("tunnel", f"ssh -L {number}2379:127.0.0.1:2379 {host} sleep 900")
    admin.run(f"rm -rf /root/monitor; cp -r {ROOT_USER} /root/monitor")
    monitor = f"{STATUS} --dir /root/monitor --endpoints 127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379"
    assert json.loads(admin.run(f"{monitor} --wait 1m -w json"))["backups"] == dict.fromkeys(MEMBERS, "up to date")
    admin.run("cd /; set -a; . /root/monitor/client.env; [ $ETCDCTL_KEY = /root/monitor/client-key.pem ]")
    admin.run("scp deployment/users/billing/client.env m1:/run/billing.env")
    shown = admin.hosts["m1"].run("systemd-run --quiet --pipe -p EnvironmentFile=/run/billing.env env")
    assert "ETCDCTL_KEY=client-key.pem" in shown.splitlines()

    admin.hosts["m2"].run("systemctl stop dualmode-backup")
    admin.hosts["m3"].run("""cd /etc/dualmode; echo 'snapshot-count: 9000' >>member.yml; systemctl restart dualmode
        sed -i /snapshot-count/d member.yml""")
    result = admin.attempt(monitor)
    assert (result.returncode, "Applying m2.pyz" in result.stdout, "apply m3.pyz" in result.stdout) == (1, True, True)
    admin.apply("m2 m3", killed="")

    set_option(admin, "BACKUP_EVERY: 2h", "backup")
    admin.run(BUILD)
    assert admin.attempt(STATUS).stdout.count("differs in its backup settings") == 3
    admin.run(admin.on("m1", "python3 m1.pyz"))
    assert "copy it again" in admin.attempt(monitor).stdout


def test_applications_behind_proxies_survive_a_renewal_and_an_upgrade(admin, enclosure):
    everywhere = "m1 m2 m3 p1 p2"
    admin.boot("p1", "p2")
    admin.edit("s/^proxies: .*/proxies: [p1, p2]/")
    admin.run(f"{BUILD} --wheels /root/{LAST_RELEASE}/build/wheels")
    admin.do(MANUAL["Adding proxies"])
    printed = admin.run(f"{MANUAL['Adding kube-apiserver'].strip()} --with-password")
    assert "--etcd-servers=https://p1:2379,https://p2:2379\n" in printed
    admin.apply(everywhere, killed="p1 p2", is_reported=False)
    assert not re.search("peer|root|client.env|cluster.yml", admin.hosts["p1"].run("ls -R /etc/dualmode"))
    for directory in ("deployment/users/billing", ROOT_USER):  # They get no identity from the proxy.
        admin.refused(at("p1", admin, directory, "get billing/"), "no credentials")
    admin.refused(admin.as_user("deployment/users/patroni", "get hello"), "permission denied")
    with closing(Applications(enclosure, printed)) as applications:
        before = applications.check()
        for flags in ("--renew", "--wheels build/wheels"):
            admin.run(f"{BUILD} {flags}")
            shown = admin.apply(everywhere, killed="", is_reported=flags != "--renew")
            assert applications.check() == before
        assert (shown.count(", up to date"), "patroni has connected with an earlier" in shown) == (5, True)
        enclosure.wait_for(f"PATH={PREFIX}/bin:$PATH; {admin.as_user(ROOT_USER, 'get compact_rev_key')} | grep rev")
        enclosure.run(
            "! grep -i 'demot' /var/log/patroni.log && ! grep 'permission denied' /var/log/kube-apiserver.log"
        )
    revoke_behind_a_proxy(admin)

    admin.run("echo 'proxy-options: {listen-metrics-urls: \"http://127.0.0.1:22\"}' >>deployment/cluster.yml; " + BUILD)
    assert "serves again" in admin.attempt(admin.on("p1", "python3 p1.pyz")).stderr
    admin.run(f"cp usual.yml deployment/cluster.yml; {BUILD} --remove p1,p2")
    for host in ("p1", "p2"):
        assert "deleted the keys" in admin.run(admin.on(host, f"python3 {host}.pyz"))
        admin.hosts[host].run("! systemctl is-active dualmode && ! grep -r kube-apiserver: /etc/dualmode")
        admin.hosts.pop(host).shut_down("KILL")


def revoke_behind_a_proxy(admin):
    admin.run("rm -rf leaked; cp -r deployment/users/patroni leaked")
    login = "export ETCDCTL_USER=patroni:$(cat leaked/password); "
    login += admin.as_user("deployment/users/billing", "get /service/")
    admin.run(login)
    admin.run("dualmode setup revoke patroni; dualmode setup revoke kube-apiserver")
    admin.refused(login, "authentication failed")
    admin.run("dualmode setup user billing --readwrite billing/ --with-password")
    assert "differs in its revocations, passwords; apply p2.pyz" in admin.attempt(STATUS).stdout
    admin.apply("m1 m2 m3 p1 p2", killed="")
    admin.refused(admin.as_user("leaked", "get /service/"), "may be revoked")
    admin.run(at("p2", admin, "deployment/users/billing", "put billing/through proxy"))


def test_members_restore_themselves_from_the_bucket_of_one_job(admin, enclosure):
    enclosure.run("mkdir -p /srv/s3/backups")
    enclosure.start("s3", f"rclone serve s3 /srv/s3 --addr {GATEWAY}:9000 --auth-key KEY,SECRET")
    [sample] = re.findall(r"(?s)```yaml\n(backup-hosts.*?)```", (ROOT / "docs/systemd.md").read_text())
    enclosure.write("deployment/cluster.yml", f"hosts: [m1, m2, m3]\n{sample}")
    set_option(admin, f'AWS_ENDPOINT_URL: http://{GATEWAY}:9000\\n  AWS_ALLOW_HTTP: "true"', "backup")
    admin.run(admin.as_user(ROOT_USER, "put in bucket"))
    admin.run(BUILD)
    assert "Backups: m1 up to date\n" in admin.apply(killed="m1 m2")
    for host in ("m2", "m3"):
        admin.hosts[host].run("! systemctl is-active dualmode-backup dualmode-backup-check.timer")
    for machine in admin.hosts.values():
        machine.run("! (ps -eww -o args; journalctl -u 'dualmode*'; systemctl show dualmode) | grep '[S]ECRET'")
        machine.run("systemctl stop dualmode-backup dualmode; rm -rf /var/lib/dualmode/data /var/lib/dualmode-backup/*")
    admin.apply(killed="")
    assert admin.run(admin.as_user(ROOT_USER, "get in")) == "in\nbucket\n"
    assert "s3://backups/etcd" in admin.hosts["m2"].run("set -a; . /etc/dualmode/client.env; echo $BACKUP_LOCATION")


def test_a_rehearsal_is_removed_and_etcds_data_moves_in(admin, enclosure):
    enclosure.start("etcd", "timeout 600 etcd --data-dir /root/old.etcd")
    enclosure.wait_for("etcdctl put billing/from etcd && etcdctl snapshot save snapshot.db")

    admin.refused(admin.on("m1", "python3 m1.pyz --delete-data"), "--uninstall")
    assert admin.run(admin.on("m1", "python3 m1.pyz --uninstall --dry-run")).startswith("would change")
    admin.attempt(admin.on("m1", "python3 /root/kill_at.py 3 m1.pyz --uninstall"))
    result = admin.attempt(MANUAL["Removing it"])
    assert (result.returncode, re.findall(r"kept: (\S+)", result.stderr)) == (
        0,
        ["/var/lib/dualmode/data", "/var/lib/dualmode-backup", "/root/m1.pyz"],
    )
    admin.hosts["m1"].run("ls /var/lib/dualmode/data/member /var/lib/dualmode-backup/*.db && ! pgrep -u dualmode")
    admin.run("rm -rf earlier; mv deployment earlier; " + MANUAL["Setting up"])
    wipe = "--uninstall --delete-data --delete-backups"
    for host, flags in (("m1", ""), ("m1", wipe), ("m2", wipe)):
        admin.refused(admin.on(host, f"python3 {host}.pyz {flags}"), "another cluster")
    admin.run(admin.on("m1", f"python3 m1.pyz {wipe} --accept-other-cluster"))
    admin.run(admin.on("m2", "python3 m2.pyz --uninstall", "earlier/hosts/m2.pyz"))
    for host in MEMBERS:
        admin.run(admin.on(host, f"python3 {host}.pyz {wipe}", f"earlier/hosts/{host}.pyz"))
        places = "/etc/dualmode /opt/dualmode /var/lib/dualmode* /etc/systemd/system /usr/local/bin"
        assert admin.hosts[host].run(f"find {places} ! -type d -path '*dualmode*'") == ""

    set_up(admin)
    admin.run("dualmode setup user stranger --read other/")
    read = admin.as_user("deployment/users/stranger", "get billing/from")
    enclosure.write("probe", f"PATH={PREFIX}/bin:$PATH; timeout 600 bash -c 'until [ -e moved ]; do {read}; done'")
    enclosure.start("probe", "bash probe")
    admin.run(MANUAL["Moving in from etcd"])
    enclosure.run("grep 'permission denied' /var/log/probe.log; touch moved; ! grep -x etcd /var/log/probe.log")
    assert admin.run(admin.as_user(ROOT_USER, "get '' --prefix")) == "billing/from\netcd\n"
    assert admin.run(admin.as_user("deployment/users/billing", "get billing/from")) == "billing/from\netcd\n"
    assert "Authentication: on" in admin.run(f"{STATUS} --wait 3m")


def test_a_revocation_ends_a_password_that_was_set_by_hand(admin):
    admin.run("dualmode setup user temp --read billing/ --with-password; dualmode setup revoke temp")
    admin.run("dualmode setup user temp")
    admin.run("echo by-hand | " + admin.as_user(ROOT_USER, "user passwd temp --interactive=false"))
    login = admin.as_user("deployment/users/billing", "--user temp:by-hand get billing/")
    admin.run(login)
    admin.run("dualmode setup revoke temp")
    admin.refused(login, "authentication failed")
