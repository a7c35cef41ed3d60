"""docs/migrating.md on three machines with Debian's etcd.service: beside Patroni, and through backup and restore."""

import json
from contextlib import contextmanager

import pytest

from tests.campaigns.runbooks.page import runbooks
from tests.system.platforms import machines
from tests.system.platforms.checks import etcdctl, long_scenario
from tests.system.platforms.enclosure import Enclosure
from tests.system.platforms.machines import ADDRESSES
from tests.system.platforms.restoring import Terminal, manual, restore

pytestmark = [long_scenario, pytest.mark.timeout(1800)]

MANUAL = runbooks(["migrating", "own-units"], heading_levels=3)
#: The name and the data directory come from the unit's own `Environment` lines.
ENVIRONMENT_FILE = """
ETCD_INITIAL_CLUSTER="{members}"
ETCD_LISTEN_CLIENT_URLS="http://0.0.0.0:2379"
ETCD_ADVERTISE_CLIENT_URLS="http://{address}:2379"
ETCD_LISTEN_PEER_URLS="https://{address}:2380"
ETCD_INITIAL_ADVERTISE_PEER_URLS="https://{address}:2380"
ETCD_PEER_CLIENT_CERT_AUTH="true"
ETCD_PEER_TRUSTED_CA_FILE="/etc/etcd/ca.pem"
DAEMON_ARGS="--peer-cert-file /etc/etcd/peer.pem --peer-key-file /etc/etcd/peer-key.pem"
"""
#: Mutual TLS for clients too, and the host names of the manual.
SECURE_SETTINGS = """
ETCD_INITIAL_CLUSTER="m1=https://m1:2380,m2=https://m2:2380,m3=https://m3:2380"
ETCD_LISTEN_PEER_URLS="https://0.0.0.0:2380"
ETCD_INITIAL_ADVERTISE_PEER_URLS="https://{name}:2380"
ETCD_LISTEN_CLIENT_URLS="https://0.0.0.0:2379"
ETCD_ADVERTISE_CLIENT_URLS="https://{name}:2379"
ETCD_CLIENT_CERT_AUTH="true"
ETCD_TRUSTED_CA_FILE="/etc/etcd/ca.pem"
ETCD_CERT_FILE="/etc/etcd/server.pem"
ETCD_KEY_FILE="/etc/etcd/server-key.pem"
"""
CREDENTIALS = """
export ETCDCTL_ENDPOINTS=https://m1:2379,https://m2:2379,https://m3:2379 ETCDCTL_CACERT=tls/ca.pem
export ETCDCTL_CERT=tls/client-root.pem ETCDCTL_KEY=tls/client-root-key.pem
"""
BACKUPS = "/var/lib/dualmode-backup"
#: Records the member's state late in the job's stop. A member that was stopped together with the job is gone by then.
SLOW_STOP = "[Service]\nExecStop=+sh -c 'sleep 3; systemctl is-active etcd >/var/log/member-state'\n"
PATRONI = {
    "scope": "shop",
    "name": "primary",
    "restapi": {"listen": "0.0.0.0:8008", "connect_address": f"{ADDRESSES['m1']}:8008"},
    "etcd3": {"hosts": [f"{address}:2379" for address in ADDRESSES.values()]},
    "bootstrap": {"dcs": {"ttl": 30}},
    "postgresql": {
        "listen": "0.0.0.0:5432",
        "connect_address": f"{ADDRESSES['m1']}:5432",
        "data_dir": "/var/lib/postgresql/shop",
        "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
    },
}


@pytest.fixture(scope="module")
def enclosure(directory):
    with Enclosure(directory, {}, cgroup_version=2) as enclosure:
        machines.prepare(enclosure)
        enclosure.install_dualmode()
        enclosure.run(f"dualmode certs create --dir tls --hosts {','.join([*ADDRESSES, *ADDRESSES.values()])}")
        enclosure.run("mkdir -p /etc/etcd; cp tls/{ca,server,server-key,peer,peer-key}.pem /etc/etcd")
        enclosure.run("chown -R etcd: /etc/etcd")
        yield enclosure


@pytest.fixture
def cluster(enclosure):
    """Return new machines. Their journals are shown if the test fails."""
    cluster = [machines.Machine(enclosure, name) for name in ADDRESSES]
    yield cluster
    for machine in cluster:
        print(machine.attempt("for unit in etcd patroni dualmode-backup; do journalctl -u $unit -n 40; done").stdout)
        machine.shut_down("KILL")


def start_etcd(cluster, more_settings=""):
    members = ",".join(f"{name}=https://{address}:2380" for name, address in ADDRESSES.items())
    for machine in cluster:
        values = {"members": members, "address": ADDRESSES[machine.name], "name": machine.name}
        machine.write("/etc/default/etcd", (ENVIRONMENT_FILE + more_settings).format(**values))
        machine.run("install -d -o etcd -g etcd -m 700 /var/lib/etcd; systemctl start --no-block etcd")


def start_patroni(machine):
    machine.wait_for("etcdctl endpoint health --cluster")
    machine.write("/etc/patroni/config.yml", json.dumps(PATRONI))
    machine.run("""
        echo PATRONI_POSTGRESQL_BIN_DIR=$(echo /usr/lib/postgresql/*/bin) >/etc/patroni_env.conf
        install -d -o postgres -g postgres /var/lib/postgresql /run/postgresql
        systemctl start patroni
    """)
    machine.wait_for("curl -sf http://127.0.0.1:8008/primary && etcdctl get /service/shop/leader | grep primary")


def what_must_not_change(machine):
    """Return the members, Patroni's lock with its lease, and the start of PostgreSQL, which a demotion restarts."""
    [lock] = json.loads(machine.run("etcdctl get /service/shop/leader -w json"))["kvs"]
    primary = json.loads(machine.run("curl -sf http://127.0.0.1:8008/primary"))
    return machine.run("etcdctl member list"), lock["create_revision"], lock["lease"], primary["postmaster_start_time"]


def test_each_member_changes_to_dualmode_and_back_while_patroni_keeps_its_primary(cluster):
    m1, keys = cluster[0], []
    start_etcd(cluster)
    start_patroni(m1)
    before = what_must_not_change(m1)
    for section, is_dualmode in (("Under systemd", True), ("Going back under systemd", False)):
        for machine in cluster:
            output = machine.run(MANUAL[section])
            assert "could not notify" not in output
            assert is_dualmode or "Converted /var/lib/etcd/default" in output
            version = json.loads(machine.run("curl -sf http://127.0.0.1:2379/version"))
            assert ("dualmode" in version, version["etcdcluster"]) == (is_dualmode, "3.5.0")
            assert machine.run("find /var/lib/etcd ! -user etcd") == ""

            keys.append(f"key{len(keys)}")
            machine.run(f"etcdctl put {keys[-1]} value")
            assert machine.run("etcdctl get key --prefix --keys-only").split() == keys

            # A new setting reaches PostgreSQL only if Patroni still watches the store.
            size = f"{10 + len(keys)}MB"
            m1.run(f"patronictl -c /etc/patroni/config.yml edit-config --force --pg work_mem={size}")
            m1.wait_for(f"psql -h 127.0.0.1 -U postgres -Atc 'show work_mem' | grep -x {size}")
            assert what_must_not_change(m1) == before
    assert [machine.run("systemctl show --value -p DropInPaths etcd") for machine in cluster] == [""] * 3


@contextmanager
def writing(host, prefix):
    """Put new keys during the block, and list the acknowledged ones in the file `acknowledged`."""
    put = f"{etcdctl(*(f'{name}:2379' for name in ADDRESSES))} put {prefix}/$n value && echo {prefix}/$n >>acknowledged"
    host.write("writer", f"for ((n = 0; ; n++)); do [ -e stop ] && break; {put}; sleep 0.5; done; rm stop")
    host.start("writer", "bash writer")
    try:
        host.wait_for(f"grep ^{prefix}/ acknowledged")
        yield
    finally:
        host.run("touch stop; while [ -e stop ]; do sleep 0.2; done")


def check_members(host, is_dualmode):
    """Check each member's program, cluster version and authentication, and that it has every acknowledged write."""
    acknowledged = set(host.run("cat acknowledged").split())
    for name in ADDRESSES:
        assert acknowledged <= set(host.wait_for(f"{etcdctl(f'{name}:2379')} get --prefix '' --keys-only").split())
        assert "Status: true" in host.run(f"{etcdctl(f'{name}:2379')} auth status")
        tls = "--cacert tls/ca.pem --cert tls/client-root.pem --key tls/client-root-key.pem"
        version = json.loads(host.run(f"curl -sf {tls} https://{name}:2379/version"))
        assert ("dualmode" in version, version["etcdcluster"]) == (is_dualmode, "3.5.0")
    print(f"each member has all {len(acknowledged)} acknowledged writes, and reports {version}")


def test_the_cluster_is_migrated_backed_up_upgraded_restored_and_taken_back_with_every_write(enclosure, cluster):
    start_etcd(cluster, SECURE_SETTINGS)
    terminals = [Terminal(machine, CREDENTIALS) for machine in cluster]
    terminals[0].paste("until etcdctl endpoint health; do sleep 1; done")
    terminals[0].paste("etcdctl user add root --no-password; etcdctl user grant-role root root; etcdctl auth enable")

    with writing(enclosure, "migrating"):
        for terminal in terminals:
            terminal.paste(MANUAL["Under systemd"] + "systemctl is-active etcd")
        for machine, terminal in zip(cluster, terminals, strict=True):
            terminal.paste(MANUAL["Backups under etcd's unit"])
            machine.wait_for(f"grep 'last_run_failed 0' {BACKUPS}/backup.prom")
    check_members(enclosure, is_dualmode=True)

    with writing(enclosure, "upgrading"):
        for machine, terminal in zip(cluster, terminals, strict=True):
            before = machine.run("systemctl show -P MainPID etcd dualmode-backup").split()
            machine.write("/etc/systemd/system/dualmode-backup.service.d/slow.conf", SLOW_STOP)
            machine.run("systemctl daemon-reload")
            terminal.paste(MANUAL["Upgrading under systemd"])
            terminal.paste("until dualmode ctl endpoint health --cluster; do sleep 1; done")
            assert not {"0", *before} & set(machine.run("systemctl show -P MainPID etcd dualmode-backup").split())
            assert machine.run("cat /var/log/member-state") == "active"
            machine.run("rm -r /etc/systemd/system/dualmode-backup.service.d; systemctl daemon-reload")
    check_members(enclosure, is_dualmode=True)

    terminals[0].paste(f"dualmode backup take {BACKUPS}")
    restore(terminals[0], manual("systemd")[0])
    check_members(enclosure, is_dualmode=True)

    with writing(enclosure, "returning"):
        for machine, terminal in zip(cluster, terminals, strict=True):
            machine.wait_for("curl -sf http://127.0.0.1:2382/readyz")
            output = terminal.paste(MANUAL["Going back under systemd"] + "systemctl is-active etcd")
            assert "Start etcd 3.5 or 3.6" in output
            assert "could not notify" not in output
            assert machine.run("find /var/lib/etcd/default ! -user etcd") == ""
    check_members(enclosure, is_dualmode=False)
