"""Every job of `dualmode setup` under systemd, by docs/systemd.md, while an application writes and holds a lock."""

import re
from contextlib import closing

import pytest

from tests.releases import LAST_RELEASE, V0_12_0
from tests.system.platforms import administrator, restoring
from tests.system.platforms.administrator import MANUAL, PREFIX, Administrator

pytestmark = pytest.mark.timeout(3000)

BUILD, STATUS = MANUAL["Changing the cluster"], "dualmode setup status"
NEW_CA, FINISH_CA = MANUAL["Replacing the CA"].strip().split("\n\n")
#: Issues certificates that last for that many seconds.
BUILD_BRIEFLY = f"""{PREFIX}/bin/python -P -c 'import datetime, dualmode.main
import dualmode.commands.certs.certificates as tls
tls._BACKDATED, issue = datetime.timedelta(), tls.issue
tls.issue = lambda *arguments: issue(*arguments[:-1], %d / 86400)
raise SystemExit(dualmode.main.main(["setup", "build", "--renew"], {{}}))'"""


@pytest.fixture(scope="module")
def enclosure(directory):
    with administrator.office(directory, dict.fromkeys((V0_12_0, LAST_RELEASE))) as enclosure:
        yield enclosure


@pytest.fixture
def admin(enclosure):
    with closing(Administrator(enclosure)) as admin:
        admin.boot("m1", "m2", "m3")
        yield admin


def test_every_job_keeps_the_cluster_serving(admin):
    set_up(admin)
    for job in (change_an_option, make_mistakes, add_and_remove_a_host, replace_a_host, renew, roll_back_and_upgrade):
        with admin.application(job.__name__):
            job(admin)
    replace_the_ca(admin)
    renew_after_an_expiry(admin)
    lose_the_directory(admin)


def set_up(admin):
    admin.do(MANUAL["Setting up"])
    admin.refused(admin.on("m1", "python3 m1.pyz", "deployment/hosts/m2.pyz"), "this file is for m2")
    assert admin.run(admin.on("m1", "python3 m1.pyz --dry-run && ! ls /etc/dualmode /opt/dualmode")).startswith("would")
    assert "Authentication: on" in admin.apply(killed="m1 m2 m1 m2 m1 m2")
    assert admin.apply(killed="").count("unchanged") == 3
    assert admin.do(MANUAL["Adding a user"]).endswith("OK\n")
    admin.refused(admin.as_user("deployment/users/billing", "get hello"), "permission denied")
    keys = admin.run(
        "for host in m1 m2 m3; do ssh $host 'md5sum /etc/dualmode/tls/*-key.pem'; done; md5sum deployment/ca-key.pem"
    )
    assert len(set(keys.split()[::2])) == 10
    for machine in admin.hosts.values():
        machine.wait_for("dualmode backup list /var/lib/dualmode-backup | grep -e -r")
        assert machine.run("cat /etc/dualmode/founded.env") == "DUALMODE_CLUSTER_FORBID_EMPTY=true"


def change_an_option(admin):
    admin.run("cp deployment/hosts/m1.pyz last-month.pyz; rm -rf copy; cp -a deployment copy")
    admin.edit("s/^options:/&\\n  quota-backend-bytes: 4000000000/")
    admin.refused(STATUS, "run `dualmode setup build`")
    admin.do(BUILD)
    assert admin.attempt(STATUS).stdout.count("differs in its options") == 3
    assert (admin.apply_with_ansible(), admin.apply_with_ansible()) == (3, 0)
    for machine in admin.hosts.values():
        machine.run(
            "curl -s http://127.0.0.1:2381/metrics | grep -E '^etcd_server_quota_backend_bytes (4e.0?9|4000000000)'"
        )


def make_mistakes(admin):
    admin.refused(admin.on("m1", "python3 m1.pyz", "last-month.pyz"), "older than")
    admin.run("dualmode setup build --dir copy --renew")
    admin.refused(admin.on("m1", "python3 m1.pyz", "copy/hosts/m1.pyz"), "an older copy")
    assert "member.yml" in admin.run(admin.on("m1", "python3 m1.pyz --from-older-copy --dry-run", "copy/hosts/m1.pyz"))
    admin.refused(admin.on("m1", "python3 m1.pyz", "deployment/hosts/m3.pyz"), "this machine is m1")
    admin.hosts["m1"].run("echo BACKUP_EVERY=never >>/etc/dualmode/client.env; systemctl stop dualmode-backup")
    assert "the backup job has failed" in admin.attempt(admin.on("m1", "python3 m1.pyz")).stderr
    # Nothing listens on this port of the machine, so the job runs, but cannot store a backup.
    admin.hosts["m1"].run("""sed -i /never/d /etc/dualmode/client.env; systemctl stop dualmode-backup
        printf '%s\\n' BACKUP_LOCATION=s3://missing/backups AWS_ENDPOINT_URL=http://127.0.0.1:9 AWS_ALLOW_HTTP=true \\
            AWS_ACCESS_KEY_ID=wrong AWS_SECRET_ACCESS_KEY=wrong AWS_REGION=us-east-1 >>/etc/dualmode/client.env""")
    result = admin.attempt(admin.on("m1", "python3 m1.pyz --wait 5m"))
    assert (result.returncode, "the backup job has failed: " in result.stderr) == (1, True)
    admin.hosts["m1"].run("sed -i '/^AWS_/d; /missing/d' /etc/dualmode/client.env; systemctl stop dualmode-backup")
    assert admin.run(admin.on("m1", "python3 m1.pyz")) == "changed: backup job\n"
    admin.run("dualmode setup user intern --read billing/; rm -rf intern; cp -r deployment/users/intern intern")
    admin.run(admin.as_user("intern", "get billing/"))

    # With a host down, a revocation takes effect, but no other member restarts.
    admin.hosts["m3"].run("systemctl stop dualmode")
    admin.do(MANUAL["Revoking"].replace("billing", "intern"))
    admin.edit("s/4000000000/5000000000/")
    admin.run(BUILD)
    for host in ("m1", "m2"):
        result = admin.attempt(admin.on(host, f"python3 {host}.pyz --wait 2s"))
        assert (result.returncode, "m3 to be ready" in result.stderr) == (3, True)
        admin.refused(
            admin.as_user("intern", "get billing/").replace(
                "dualmode", f"ETCDCTL_ENDPOINTS=https://{host}:2379 dualmode"
            ),
            "may be revoked",
        )
    assert "m3: not checked" in admin.attempt(STATUS).stdout
    admin.apply("m3 m1 m2")


def add_and_remove_a_host(admin):
    admin.boot("m4")
    admin.edit("s/m3]/m3, m4]/")
    admin.do(BUILD)
    admin.apply("m1 m4 m2 m3")
    admin.edit("s/, m4]/]/")
    admin.refused(BUILD, "--remove m4")
    admin.do(f"{BUILD.strip()} --remove m4")
    admin.apply("m1 m2 m3 m4", killed="m1 m2 m3")
    admin.hosts["m4"].run("! ls /etc/dualmode/tls/ && ! ls /etc/dualmode/client.env && ls /var/lib/dualmode/data")
    assert (
        admin.hosts["m4"].attempt("systemctl is-enabled dualmode; systemctl is-active dualmode").stdout == "disabled\n"
    )
    admin.hosts.pop("m4").shut_down("KILL")


def replace_a_host(admin):
    admin.hosts["m3"].run("systemctl stop dualmode")  # The pause after a crash is that of an election, not of this job.
    admin.boot("m3")
    admin.run("cp deployment/hosts/m3.pyz last-month.pyz")
    admin.do("dualmode setup revoke --host m3")
    admin.run("\n".join(admin.on(host, f"python3 {host}.pyz") for host in ("m1", "m2")))
    admin.refused(admin.on("m3", "python3 m3.pyz", "last-month.pyz"), "has revoked the certificates in this file")
    admin.apply("m3")
    admin.do("dualmode setup revoke --host m2")  # It runs, and applies last.
    admin.apply("m1 m3 m2")


def renew(admin):
    processes = "for host in m1 m2 m3; do ssh $host systemctl show -P MainPID dualmode; done"
    before = admin.run(processes)
    admin.do(f"{BUILD.strip()} --renew")
    assert "billing has connected with an earlier certificate" in admin.apply()
    assert admin.run(processes) == before


def roll_back_and_upgrade(admin):
    admin.do(f"{BUILD.strip()} --wheels /root/{LAST_RELEASE}/build/wheels")
    admin.apply(is_reported=False)
    previous = admin.hosts["m1"].run("readlink /usr/local/bin/dualmode")
    admin.do(f"{BUILD.strip()} --wheels build/wheels")
    assert admin.attempt(STATUS).stdout.count("differs in its program") == 3
    assert admin.apply("m3 m2 m1").count(", up to date") == 3
    assert previous not in admin.hosts["m1"].run("ps -ww -o args -u dualmode")


def replace_the_ca(admin):
    with admin.application("new CA"):
        admin.run("rm -rf before; cp -r application before")
        if "A new CA is unfinished" not in admin.attempt(STATUS).stdout:
            admin.do(NEW_CA)
            admin.refused(FINISH_CA, "m1 has not applied")
        admin.apply()
        admin.refused(FINISH_CA, "billing is connected, or was last, with a certificate from the old CA")
    with admin.application("the end of the old CA"):
        end_the_old_ca(admin)
    admin.run("cp deployment/ca.pem before")
    admin.refused(admin.as_user("before", "get billing/"), "")


def end_the_old_ca(admin):
    """Apply the files a second time, which is the last for every kind of CA."""
    admin.run(FINISH_CA)
    admin.apply()
    assert [one.run("grep -c BEGIN /etc/dualmode/tls/ca.pem") for one in admin.hosts.values()] == ["1"] * 3
    admin.run(FINISH_CA)
    assert "unfinished" not in admin.run(STATUS)


def renew_after_an_expiry(admin):
    admin.run(BUILD_BRIEFLY % 40)
    admin.run("\n".join(admin.on(host, f"python3 {host}.pyz") for host in ("m1", "m2", "m3")))
    admin.hosts["m1"].wait_for("! openssl x509 -checkend 0 -in /etc/dualmode/tls/peer.pem")
    admin.refused(admin.on("m1", "python3 m1.pyz"), "certificate has expired")
    for host in ("m1", "m2"):  # They cannot connect again, so there is no quorum.
        admin.hosts[host].run("systemctl restart --no-block dualmode")
    admin.do(BUILD)
    admin.apply("m1 m3 m2", killed="m1")


def lose_the_directory(admin):
    with admin.application("a lost directory"):
        admin.run("rm -r deployment; dualmode setup init --dir other --hosts m1,m2,m3 --wheels build/wheels")
        admin.refused(admin.on("m1", "python3 m1.pyz", "other/hosts/m1.pyz"), "another cluster")
        admin.do(MANUAL["If the directory is lost"])
        admin.apply()
        admin.run("dualmode setup user billing")
        admin.refused(FINISH_CA, "intern has not connected")
        admin.run(admin.as_user("deployment/users/root", "user delete intern"))
    with admin.application("the end of the lost CA"):
        end_the_old_ca(admin)
    assert "5000000000" in admin.hosts["m2"].run("cat /etc/dualmode/member.yml")


def test_a_total_loss_is_restored_with_one_option(admin):
    admin.run(MANUAL["Setting up"])
    admin.apply(killed="")
    admin.run(MANUAL["Adding a user"])
    m1 = admin.hosts["m1"]
    m1.run("systemctl stop dualmode-backup")
    m1.run("set -a; . /etc/dualmode/client.env; dualmode backup take /var/lib/dualmode-backup")
    for machine in admin.hosts.values():
        machine.run("systemctl stop dualmode; rm -r /var/lib/dualmode/data")
    for machine in admin.hosts.values():
        machine.run("systemctl start --no-block dualmode")
    m1.wait_for("systemctl show -P StatusText dualmode | grep -e --cluster-forbid-empty")

    admin.boot("m3")
    admin.edit("s/^options:/&\\n  await-restore: true/")
    admin.run(BUILD + "\n".join(admin.on(host, f"python3 {host}.pyz") for host in ("m1", "m2", "m3")))
    assert "dualmode restore" in admin.attempt(f"timeout 120 {STATUS} --wait 10m").stdout
    restoring.restore(restoring.Terminal(m1, ""), restoring.manual("systemd")[0])
    assert "Authentication: on" in admin.run(f"{STATUS} --wait 3m")
    assert admin.run(admin.as_user("deployment/users/root", "get hello")) == "hello\nworld\n"
    admin.run(admin.as_user("deployment/users/billing", "put billing/after restore"))


def blocks_of_the_old_manual(enclosure, page):
    sections = enclosure.run(f"cat /root/{V0_12_0}/docs/{page}.md").split("\n## ")
    return {one.partition("\n")[0]: "".join(re.findall(r"(?s)```sh\n(.*?)```|$^", one)) for one in sections}


def fail_to_adopt_with_a_revocation(admin):
    """The options from before `setup` name the former revocation list, which their return must not bring back."""
    admin.edit("s|^options:|&\\n  listen-metrics-urls: http://127.0.0.1:22|")
    admin.run("dualmode setup revoke temp")
    admin.hosts["m1"].run("sed -i /listen-metrics-urls/d /etc/dualmode/member.yml")
    assert "serves again" in admin.attempt(admin.on("m1", "python3 m1.pyz")).stderr
    admin.refused(admin.as_user("old-temp", "get billing/"), "may be revoked")
    admin.edit("/127.0.0.1:22/d")


def test_a_cluster_that_was_set_up_by_hand_is_adopted(enclosure, admin):
    old, release = blocks_of_the_old_manual(enclosure, "systemd"), f"cd /root/{V0_12_0}\n"
    m1 = admin.hosts["m1"]
    for machine in admin.hosts.values():  # Only the last release can be a peer of this one.
        machine.run(f"{release}ln -s /root/{LAST_RELEASE}/build build")
        machine.run(release + old["Installing the program"])
    m1.run(f"""{release}{old["Creating the certificates"]}
        dualmode certs create --dir tls --client-cn billing --client-cn intern --client-cn temp; cd tls
        printf '[ca]\\ndefault_ca = own\\n[own]\\ndatabase = revoked.txt\\n' >crl.cnf; touch revoked.txt
        ca="openssl ca -config crl.cnf -cert ca.pem -keyfile ca-key.pem -md sha256"
        $ca -revoke client-intern.pem; $ca -gencrl -crldays 3650 -out crl.pem""")
    admin.run(f"scp -r m1:/root/{V0_12_0}/tls .; for host in m2 m3; do scp -r tls $host:/root/{V0_12_0}; done")
    start = old["Starting the members"].replace("{ca,", "{ca,crl,")
    start = start.replace(
        "  key-file: /etc/dualmode/server", "  crl-file: /etc/dualmode/crl.pem\n  key-file: /etc/dualmode/server"
    )
    for machine in admin.hosts.values():
        machine.run(f"{release}{start}echo BACKUP_EVERY=2h >>/etc/dualmode/client.env")
    m1.run(f"""{old["Enabling authentication"]}
        echo 'cluster-forbid-empty: true' >>/etc/dualmode/member.yml
        dualmode ctl user add billing --no-password; dualmode ctl role add app; dualmode ctl user grant-role billing app
        dualmode ctl role grant-permission app --prefix readwrite billing/""")
    for user in ("billing", "intern", "temp"):
        admin.run(f"""rm -rf old-{user}; mkdir old-{user}; cd old-{user}; cp ../tls/ca.pem .
            cp ../tls/client-{user}.pem client.pem; cp ../tls/client-{user}-key.pem client-key.pem
            printf 'ETCDCTL_%s\\n' ENDPOINTS=https://m1:2379 CACERT=ca.pem CERT=client.pem >client.env
            echo ETCDCTL_KEY=client-key.pem >>client.env""")

    with admin.application("adoption", "old-billing"):
        admin.hosts["m2"].run("echo 'snapshot-count: 20000' >>/etc/dualmode/member.yml")
        admin.do(MANUAL["Adopting a cluster"])
        admin.refused(admin.on("m2", "python3 m2.pyz"), "would lose its snapshot-count")
        admin.edit("s/^options:/&\\n  snapshot-count: 20000/")
        fail_to_adopt_with_a_revocation(admin)
        admin.run(BUILD)
        assert "Authentication: on" in admin.apply()
        admin.do("dualmode setup revoke root")
        admin.apply()
    admin.refused(admin.as_user("old-intern", "get billing/"), "may be revoked")
    m1.run("ps -ww -o args -u dualmode | grep -e '--every 2h'")
    replace_the_ca(admin)
