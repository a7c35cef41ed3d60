"""Machines for kubeadm: enclosures on a private IPv6 network, with containerd, a kubelet and local images."""

import json
import shutil
from contextlib import ExitStack, contextmanager
from pathlib import Path

import yaml

from tests.system.platforms import images, node
from tests.system.platforms.enclosure import Enclosure

_COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
PROGRAMS = (*_COMPONENTS, "kubelet", "kubeadm", "kubectl")
#: The settings under `etcd.local` for Debian's etcd.
ETCD = {"imageRepository": "localhost", "imageTag": images.ETCD.partition(":")[2]}
#: An enclosure has no kernel configuration to read, no DNS add-on and no worker for a job.
IGNORED_CHECKS = "--ignore-preflight-errors=SystemVerification,CreateJob,CoreDNSUnsupportedPlugins,CoreDNSMigration"
_API_VERSION = "kubeadm.k8s.io/v1beta4"


class Machine(Enclosure):
    """The machine n1, n2 and so on, with the address fd77::NUMBER."""

    def __init__(self, directory, number):
        self.name, self.address = f"n{number}", f"fd77::{number}"
        mounts = {f"/usr/local/bin/{name}": shutil.which(name) for name in PROGRAMS}
        mounts["/usr/local/bin/systemctl"] = Path(__file__).with_name("kubelet_unit.sh")
        (directory / self.name).mkdir()
        super().__init__(directory / self.name, mounts | images.MOUNTS, cgroup_version=1)

    def prepare(self, hosts):
        """Configure the device `lan` and the names in `hosts`, and load all images, dualmode's as `node.IMAGE`."""
        self.write("/etc/hosts", f"127.0.0.1 localhost\n::1 localhost\n{hosts}")
        self.run(f"""
            hostname {self.name}
            sysctl net.ipv4.ip_forward=1 net.ipv6.conf.default.forwarding=1
            ip link set lan up
            ip address add {self.address}/64 dev lan nodad
            ip -6 route add default via fd77::ffff  # kubeadm needs a default route. No machine has this address.
            mkdir /root/.kube; ln -s /etc/kubernetes/admin.conf /root/.kube/config
        """)
        node.start_runtime(self)
        node.load_images(self, "/mnt/image.tar", "localhost/dualmode:latest")
        images.build_etcd(self)
        self.run(f"""
            rmdir /var/lib/etcd  # Debian's package has created it for its own user.
            tar --dereference -c /lib*/ld-linux* $(which {" ".join(_COMPONENTS)}) |
                podman import --change 'ENV PATH=/usr/local/bin' - localhost/kubernetes:test
            for image in {images.ETCD} localhost/kubernetes:test; do
                podman save $image | ctr -n k8s.io images import -
            done
            names=$(kubeadm config images list --image-repository localhost --kubernetes-version {self.version()})
            ctr -n k8s.io images tag localhost/kubernetes:test $(grep /kube- <<<$names)
            ctr -n k8s.io images tag localhost/pause:test $(grep /pause <<<$names)
        """)

    def version(self):
        """Return the version of Kubernetes."""
        return self.run("kubeadm version -o short")

    def init(self, local_etcd):
        """Create a cluster with the given settings under `etcd.local`."""
        own = {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": self.address}}
        cluster = {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": self.version(),
            "controlPlaneEndpoint": "api:6443",
            "imageRepository": "localhost",
            "encryptionAlgorithm": "ECDSA-P256",
            "networking": {"serviceSubnet": "fd78::/112"},
            "dns": {"disabled": True},
            "proxy": {"disabled": True},
            "etcd": {"local": local_etcd},
        }
        kubelet = node.KUBELET | {"makeIPTablesUtilChains": False}
        documents = ({"apiVersion": _API_VERSION} | one for one in (own, cluster, kubelet))
        self.write("kubeadm.yml", yaml.safe_dump_all(documents))
        self.run(f"kubeadm init --config kubeadm.yml {IGNORED_CHECKS}")

    def join(self, other):
        """Join the control plane that `other` has created."""
        key = other.run("kubeadm init phase upload-certs --upload-certs --config kubeadm.yml").split()[-1]
        command = other.run(f"kubeadm token create --print-join-command --certificate-key {key}")
        self.run(f"{command} --apiserver-advertise-address {self.address} {IGNORED_CHECKS}")

    def edit_configuration(self, local_etcd):
        """Change settings under `etcd.local` in kubeadm's ConfigMap."""
        config_map = "-n kube-system configmap kubeadm-config"
        cluster = yaml.safe_load(self.wait_for(f"kubectl get {config_map} -o jsonpath={{.data.ClusterConfiguration}}"))
        cluster["etcd"]["local"] |= local_etcd
        self.write("patch.json", json.dumps({"data": {"ClusterConfiguration": yaml.safe_dump(cluster)}}))
        self.wait_for(f"kubectl patch {config_map} --patch-file patch.json")


@contextmanager
def machines(directory, count):
    """Yield prepared machines, and print their members' logs at the end. The name `api` has all their addresses."""
    with ExitStack() as stack:
        first, *others = found = [stack.enter_context(Machine(directory, n + 1)) for n in range(count)]
        first.run("ip link add lan type bridge mcast_snooping 0")
        for other in others:
            first.connect(other.name, other, "lan")
            first.run(f"ip link set {other.name} up master lan")
        for machine in found:
            machine.prepare("".join(f"{one.address} {one.name} api\n" for one in found))
        try:
            yield found
        finally:
            for machine in found:
                print(machine.attempt("tail -v -n 40 /var/log/pods/*/etcd/*.log").stdout)
