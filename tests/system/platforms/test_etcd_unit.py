"""docs/migrating.md on three machines with Debian's etcd.service, while Patroni runs PostgreSQL on that cluster."""

import json

import pytest

from tests.campaigns.runbooks.page import runbooks
from tests.system.platforms import machines
from tests.system.platforms.checks import long_scenario
from tests.system.platforms.enclosure import Enclosure
from tests.system.platforms.machines import ADDRESSES

pytestmark = [long_scenario, pytest.mark.timeout(1800)]

MANUAL = runbooks(["migrating"], heading_levels=3)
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


@pytest.fixture
def cluster(directory):
    """Return the machines, once etcd and Patroni run. Their journals are shown if the test fails."""
    with Enclosure(directory, {}, cgroup_version=2) as enclosure:
        machines.prepare(enclosure)
        enclosure.install_dualmode()
        enclosure.run(f"dualmode certs create --dir /etc/etcd --hosts {','.join(ADDRESSES.values())}")
        enclosure.run("chown -R etcd: /etc/etcd")
        cluster = [machines.Machine(enclosure, name) for name in ADDRESSES]
        try:
            for machine in cluster:
                start_etcd(machine)
            start_patroni(cluster[0])
            yield cluster
        finally:
            for machine in cluster:
                print(machine.attempt("journalctl -u etcd -n 30; journalctl -u patroni -n 60").stdout)
                machine.shut_down("KILL")


def start_etcd(machine):
    members = ",".join(f"{name}=https://{address}:2380" for name, address in ADDRESSES.items())
    machine.write("/etc/default/etcd", ENVIRONMENT_FILE.format(members=members, address=ADDRESSES[machine.name]))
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
