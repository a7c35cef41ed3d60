"""docs/migrating.md on the static pod and the certificates that kubeadm generates, with kube-apiserver as a client."""

import json
import shutil

import pytest

from tests.campaigns.runbooks.page import runbooks
from tests.conf.chart import needs
from tests.system.platforms import images, node
from tests.system.platforms.checks import long_scenario
from tests.system.platforms.enclosure import Enclosure

pytestmark = [long_scenario, needs(*node.PROGRAMS, "kubeadm"), pytest.mark.timeout(1800)]

MANUAL = runbooks(["migrating"], heading_levels=3)
PKI = "/etc/kubernetes/pki"
CA, CERT, KEY = f"{PKI}/etcd/ca.crt", f"{PKI}/apiserver-etcd-client.crt", f"{PKI}/apiserver-etcd-client.key"
STORE = "https://127.0.0.1:2379"
TLS = f"--cacert {CA} --cert {CERT} --key {KEY}"
KUBEADM = """
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {address}}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: {version}
etcd: {{local: {{imageRepository: localhost, imageTag: {tag}}}}}
"""


@pytest.fixture
def host(directory):
    """Return a node whose kube-apiserver uses etcd in a static pod. The pod's log is shown if the test fails."""
    mounts = node.mounts() | {"/usr/local/bin/kubeadm": shutil.which("kubeadm")}
    with Enclosure(directory, mounts, cgroup_version=1) as host:
        node.configure(host)
        node.start_runtime(host)
        node.load_images(host, "/mnt/image.tar", "localhost/dualmode:latest")
        images.build_etcd(host)
        version, tag = host.run("kubeadm version -o short"), images.ETCD.partition(":")[2]
        host.write("kubeadm.yml", KUBEADM.format(address=node.ADDRESS, version=version, tag=tag))
        host.run(f"""
            podman save {images.ETCD} | ctr -n k8s.io images import -
            rmdir /var/lib/etcd  # Debian's package has created it for its own user.
            kubeadm init phase certs all --config kubeadm.yml
            kubeadm init phase etcd local --config kubeadm.yml
        """)
        node.start_component(host, "kubelet", "--pod-manifest-path=/etc/kubernetes/manifests")
        try:
            host.wait_for("curl -sf http://127.0.0.1:2381/health")
            store = f"--etcd-servers={STORE} --etcd-cafile={CA} --etcd-certfile={CERT} --etcd-keyfile={KEY}"
            host.start("kube-apiserver", f"{node.API_SERVER} {store}")
            yield host
        finally:
            print(host.attempt("tail -n 40 /var/log/pods/*/etcd/*.log").stdout)


def test_the_pod_changes_to_dualmode_and_back_while_kube_apiserver_keeps_running(host):
    there = MANUAL["In a static pod"].replace("REGISTRY/dualmode:TAG", node.IMAGE)
    back = MANUAL["Going back in a static pod"]
    etcdctl = f"etcdctl --endpoints {STORE} {TLS}"
    members, names = host.run(f"{etcdctl} member list"), []
    for script, image in (("", images.ETCD), (there, node.IMAGE), (back, images.ETCD)):
        output = host.run(script)
        assert script != back or "Start etcd 3.5 or 3.6" in output
        version = json.loads(host.run(f"curl -sf {TLS} {STORE}/version"))
        assert ("dualmode" in version, version["etcdcluster"]) == (image == node.IMAGE, "3.5.0")
        assert host.run(f"{etcdctl} member list") == members

        # The kubelet's probes pass, and have never restarted the container.
        status = "{range .status.containerStatuses[*]}{.ready} {.restartCount}{end} {.spec.containers[0].image}"
        pod = host.wait_for(f"kubectl -n kube-system get pod etcd-node -o jsonpath='{status}' | grep 'true.*{image}'")
        assert pod == f"true 0 {image}"

        names.append(f"step{len(names)}")
        host.wait_for("kubectl get --raw /readyz")
        host.run(f"kubectl create secret generic {names[-1]}")
        assert host.run("kubectl get secrets -o jsonpath='{.items[*].metadata.name}'").split() == names
        stored = host.run(f"{etcdctl} get /registry/secrets/default/ --prefix --keys-only").split()
        assert [key.rpartition("/")[2] for key in stored] == names
        # This list comes from the cache, which only kube-apiserver's watch of the store fills.
        host.wait_for(f"kubectl get --raw '/api/v1/secrets?resourceVersion=0' | grep {names[-1]}")
