"""The runbooks of docs/migrating.md move an etcd cluster with mutual TLS to dualmode and back.

They run in namespaces of their own, with the manual's addresses and paths.
"""

import re
import subprocess

import pytest

from tests.campaigns.runbooks.page import operators_environment, runbooks, with_lost_responses
from tests.harness.namespaces import unshare_command
from tests.harness.servers import ETCD

SET_UP = r"""
mount -t tmpfs none /var/lib
ip link set lo up
hosts=10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.11,10.0.0.21
for address in ${hosts//,/ }; do ip address add $address/32 dev lo; done
dualmode certs create --hosts $hosts
for n in 1 2 3; do
    cat >e$n.yml <<END
name: e$n
snapshot-count: 10  # so that the import finds members both in a log snapshot and in the log
data-dir: $([ $n = 2 ] && echo /var/lib/etcd || echo /var/lib/e$n)
initial-cluster: e1=https://10.0.0.1:2380,e2=https://10.0.0.2:2380,e3=https://10.0.0.3:2380
listen-client-urls: https://10.0.0.$n:2379
advertise-client-urls: https://10.0.0.$n:2379
listen-peer-urls: https://10.0.0.$n:2380
initial-advertise-peer-urls: https://10.0.0.$n:2380
client-transport-security:
  {cert-file: certs/server.pem, key-file: certs/server-key.pem, trusted-ca-file: certs/ca.pem, client-cert-auth: true}
peer-transport-security:
  {cert-file: certs/peer.pem, key-file: certs/peer-key.pem, trusted-ca-file: certs/ca.pem, client-cert-auth: true}
END
    etcd --config-file e$n.yml &
    pids[n]=$!
done
export ETCDCTL_ENDPOINTS=https://10.0.0.3:2379
export ETCDCTL_CACERT=certs/ca.pem ETCDCTL_CERT=certs/client-root.pem ETCDCTL_KEY=certs/client-root-key.pem
until etcdctl put hello world; do sleep 1; done
show() {  # ADDRESS. Prints the key and the members that have client URLs.
    until value=$(ETCDCTL_ENDPOINTS=https://$1:2379 etcdctl get hello --print-value-only); do sleep 1; done
    names=$(ETCDCTL_ENDPOINTS=https://$1:2379 etcdctl member list | awk -F ', ' '$5 {print $3}' | sort | xargs)
    echo "shown: $value on $names"
}
stop() { kill "$@"; wait "$@" || true; }
"""
SCRIPT = """
{rolling}
show 10.0.0.11
stop ${{pids[2]}}
dualmode snapshot import /var/lib/etcd /var/lib/dualmode/data
dualmode member --config-file e2.yml --data-dir /var/lib/dualmode/data --highest-cluster-version 3.5 &
until etcdctl endpoint health --cluster; do sleep 1; done
imported=$!
show 10.0.0.2
{rolling_back}
show 10.0.0.21
stop $imported

dualmode member --name e2 --data-dir /var/lib/dualmode/data --highest-cluster-version 3.5 2>without-options.log &
until grep -q "does not listen on its registered peer URL" without-options.log; do sleep 1; done
"""


@pytest.mark.full
def test_members_move_to_dualmode_and_back_with_their_keys(tmp_path):
    rolling = runbooks(["migrating"])["Rolling migration"]  # tests/system/platforms runs the other sections.
    rolling_back = "server=etcd name=e4 host=10.0.0.21 old=d1\n" + rolling.partition("\n")[2]
    script = SET_UP + SCRIPT.format(rolling=with_lost_responses(rolling), rolling_back=rolling_back)
    environment = operators_environment(tmp_path)
    environment["PATH"] = f"{ETCD.parent}:{environment['PATH']}"
    log = tmp_path / "log"
    with log.open("w") as errors:
        command = ["timeout", "--signal=KILL", "300", *unshare_command(), "bash", "-exc", script]
        result = subprocess.run(
            command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, stderr=errors, text=True
        )
    shown = re.findall(r"^shown: (.*)", result.stdout, re.MULTILINE)
    members = ["d1 e2 e3", "d1 e2 e3", "e2 e3 e4"]
    assert shown == [f"world on {names}" for names in members], log.read_text()[-5000:]
