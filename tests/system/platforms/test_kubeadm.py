"""docs/kubeadm.md with kubeadm and kubelets on two IPv6 machines, while a client writes through the API servers."""

import json
import re

import pytest
import yaml

from dualmode.container.kubeadm_tag import kubeadm_tag
from tests.campaigns.runbooks.page import ROOT, runbooks
from tests.conf.chart import needs
from tests.system.platforms import control_plane, images, node
from tests.system.platforms.checks import long_scenario

pytestmark = [long_scenario, needs(*control_plane.PROGRAMS), pytest.mark.timeout(2400)]

PAGE = (ROOT / "docs/kubeadm.md").read_text()
MANUAL = runbooks(["kubeadm"])
REPOSITORY = "localhost/dualmode/etcd"
#: Both name this checkout's image. As text, the new tag would be the lower one.
OLD_TAG, NEW_TAG = kubeadm_tag("0.9.0"), kubeadm_tag("0.10.0")
PKI = "/etc/kubernetes/pki/etcd"
TLS = f"--cacert {PKI}/ca.crt --cert {PKI}/healthcheck-client.crt --key {PKI}/healthcheck-client.key"
ETCDCTL = f"etcdctl --endpoints https://[::1]:2379 {TLS}"
#: kubeadm waits this long for a pod and for its rollback.
STEP_SECONDS = 600
#: Creates Secrets, and lists the acknowledged ones in the file `written`.
WRITER = r"""
for field in certificate-authority client-certificate client-key; do
    awk "/$field-data/ {print \$2}" /etc/kubernetes/admin.conf | base64 -d >$field.pem
done
for number in $(seq 5000); do
    curl -sf -m 5 -o /dev/null --cacert certificate-authority.pem --cert client-certificate.pem --key client-key.pem \
        --json "{\"metadata\": {\"name\": \"w$number\"}}" https://api:6443/api/v1/namespaces/default/secrets &&
        echo w$number >>written
    sleep 0.5
done
"""


def filled_in(text, tag=OLD_TAG):
    return text.replace("REGISTRY", "localhost").replace("TAG", tag)


def settings(tag):
    [text] = re.findall("```yaml\n(.*?)```", PAGE, re.DOTALL)
    return yaml.safe_load(filled_in(text, tag))["etcd"]["local"]


def follow(machine, heading):
    return machine.run(filled_in(MANUAL[heading]), timeout_seconds=STEP_SECONDS)


def check_member(machine, image, voters):
    """Check that the machine's member runs `image`, passes the kubelet's probes, and was never restarted by them."""
    status = "{range .status.containerStatuses[*]}{.ready} {.restartCount}{end} {.spec.containers[0].image}"
    pod = f"kubectl -n kube-system get pod etcd-{machine.name} -o jsonpath='{status}'"
    assert machine.wait_for(f"{pod} | grep 'true.*{image}'") == f"true 0 {image}"
    version = json.loads(machine.run(f"curl -sf {TLS} https://localhost:2379/version"))
    assert ("dualmode" in version, version["etcdcluster"]) == (image != images.ETCD, "3.5.0")
    members = json.loads(machine.wait_for(f"{ETCDCTL} member list -w json"))["members"]
    assert {one["name"]: one.get("isLearner", False) for one in members} == dict.fromkeys(voters, False)


def check_writes(machine, writer):
    """Wait for another write, and check that the machine's member and API server have all the acknowledged ones."""
    writer.wait_for(f"test $(wc -l <written) -gt {writer.run('wc -l <written')}")
    written = writer.run("cat written").split()
    stored = machine.wait_for(f"{ETCDCTL} get /registry/secrets/default/ --prefix --keys-only").split()
    assert set(written) <= {key.rpartition("/")[2] for key in stored}
    # This list comes from the cache, which only the API server's watch of the store fills.
    cache = f"kubectl --server https://{machine.name}:6443 get --raw '/api/v1/secrets?resourceVersion=0'"
    cached = json.loads(machine.wait_for(f"{cache} | grep '\"{written[-1]}\"'"))["items"]
    assert set(written) <= {one["metadata"]["name"] for one in cached}
    print(f"{machine.name} has all {len(written)} writes")


def expiry_dates(machine):
    """Return the expiry, in ISO format, of the certificates that the member presents, and of its health check's."""
    client = f"openssl s_client -cert {PKI}/peer.crt -key {PKI}/peer.key -connect [{machine.address}]"
    sources = (f"{client}:2379", f"{client}:2380", f"cat {PKI}/healthcheck-client.crt")
    return [machine.run(f"openssl x509 -noout -enddate -dateopt iso_8601 < <({source})") for source in sources]


def test_kubeadm_manages_dualmode_from_the_swap_to_the_way_back(directory):
    old, new = f"{REPOSITORY}:{OLD_TAG}", f"{REPOSITORY}:{NEW_TAG}"
    with control_plane.machines(directory, 2) as (first, second):
        images.load(first)
        pushed = first.run(filled_in(MANUAL["The image"]).replace("podman push", "echo"))  # There is no registry.
        assert pushed == f"{REPOSITORY}:{kubeadm_tag()}"
        for machine in (first, second):
            machine.run(f"ctr -n k8s.io images tag {node.IMAGE} {old} {new}")

        first.init(control_plane.ETCD)
        first.run("touch written; cat >writer.sh", WRITER)
        first.start("writer", "bash writer.sh")
        check_member(first, images.ETCD, ["n1"])
        check_writes(first, first)

        first.edit_configuration(settings(OLD_TAG))
        follow(first, "Replacing etcd")
        check_member(first, old, ["n1"])
        check_writes(first, first)

        second.join(first)
        check_member(second, old, ["n1", "n2"])
        check_writes(second, first)

        first.run(MANUAL["Backing up and restoring"] + "etcdctl endpoint health")  # with the job's variables
        assert json.loads(first.run("etcdctl snapshot status snapshot.db -w json"))["totalKey"] > 100
        first.edit_configuration(settings(NEW_TAG))
        for machine, command in zip((first, second), re.findall("`(kubeadm upgrade .*?)`", PAGE), strict=True):
            before = expiry_dates(machine)
            machine.wait_for("kubectl wait --for=condition=Ready node --all")
            upgrade = f"{command.replace('VERSION', machine.version())} {control_plane.IGNORED_CHECKS}"
            print(machine.run(upgrade, "y\n", STEP_SECONDS))
            assert all(now > then for now, then in zip(expiry_dates(machine), before, strict=True))
            check_member(machine, new, ["n1", "n2"])
            check_writes(machine, first)

        print(first.run("kubeadm reset", "y\n"))
        check_member(second, new, ["n2"])
        check_writes(second, first)

        # This node has never had etcd, and its manifest has flags that etcd 3.5 lacks.
        second.edit_configuration(control_plane.ETCD)
        assert "Start etcd 3.5 or 3.6" in follow(second, "Going back to etcd")
        check_member(second, images.ETCD, ["n2"])
        check_writes(second, first)
