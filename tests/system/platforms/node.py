"""A Kubernetes cluster of one node inside an enclosure, with kubeadm's DNS caching and the default delays."""

import json
import secrets
import shutil

from tests.system.platforms import images

PROGRAMS = (
    *("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy"),
    *("kubectl", "helm", "coredns", "rclone"),
)
ADDRESS = "10.77.0.1"
#: Not `latest`, which Kubernetes would pull.
IMAGE = "localhost/dualmode:test"
_KUBECONFIG = "/root/.kube/config"
#: The kubelet insists on these settings. It reads private files in their place, so the kernel's stay unchanged.
_EXPECTED_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
_CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
restrict_oom_score_adj = true
disable_apparmor = true
sandbox_image = "localhost/pause:test"
cni.bin_dir = "/usr/lib/cni"
"""
_COREFILE = f"""
. {{
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig {_KUBECONFIG}
        ttl 30
    }}
    cache 30
}}
"""
_BRIDGE = {"type": "bridge", "isDefaultGateway": True, "ipam": {"type": "host-local", "subnet": "10.244.0.0/16"}}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "cgroupfs",
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "evictionHard": {"nodefs.available": "100Mi"},
    "failCgroupV1": False,
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
    "maxOpenFiles": 20_000,
    "oomScoreAdj": 0,
    "protectKernelDefaults": True,
    "resolvConf": "",
}
_API_SERVER = (
    f"kube-apiserver --advertise-address={ADDRESS} --cert-dir=/etc/kubernetes "
    "--token-auth-file=/etc/kubernetes/tokens --service-cluster-ip-range=10.96.0.0/16 --service-account-issuer=test "
    "--service-account-key-file=/etc/kubernetes/key --service-account-signing-key-file=/etc/kubernetes/key"
)
_COMPONENTS = {
    "kube-controller-manager": "--leader-elect=false",
    "kube-scheduler": "--leader-elect=false",
    "kubelet": f"--config=/etc/kubernetes/kubelet.json --node-ip={ADDRESS}",
    "kube-proxy": "--conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 "
    "--conntrack-tcp-timeout-close-wait=0 --oom-score-adj=0 --cluster-cidr=10.244.0.0/16",
}


def mounts():
    """Return the host's files that the node needs, by their paths in the enclosure."""
    programs = {f"/usr/local/bin/{name}": shutil.which(name) for name in PROGRAMS}
    return programs | images.MOUNTS


def install(enclosure):
    """Configure and start Kubernetes, whose own store is a dualmode member too, and load the image."""
    enclosure.install_dualmode()
    configure(enclosure)
    start(enclosure)
    load_images(enclosure, "/mnt/nonroot.tar", "localhost/dualmode:nonroot")


def configure(enclosure):
    """Write the configuration of Kubernetes."""
    token = secrets.token_hex()
    enclosure.write("/etc/kubernetes/tokens", f"{token},admin,1,system:masters\n")
    enclosure.write("/etc/kubernetes/kubelet.json", json.dumps(KUBELET))
    enclosure.write("/etc/kubernetes/Corefile", _COREFILE)
    enclosure.run(f"""
        openssl ecparam -genkey -name prime256v1 -noout -out /etc/kubernetes/key
        kubectl config set-cluster test --server=https://127.0.0.1:6443 --insecure-skip-tls-verify
        kubectl config set-credentials test --token={token}
        kubectl config set-context test --cluster=test --user=test
        kubectl config use-context test
    """)


def load_images(enclosure, archive, name):
    """Give the running containerd the image of a pod's sandbox, and the image `name` of `archive` as `IMAGE`."""
    enclosure.run(f"""
        tar -C /usr/bin -c catatonit | podman import --change 'ENTRYPOINT ["/catatonit", "-P"]' - localhost/pause:test
        podman save localhost/pause:test | ctr -n k8s.io images import -
        ctr -n k8s.io images import {archive}
        ctr -n k8s.io images tag {name} {IMAGE}
    """)


def start_runtime(enclosure):
    """Prepare the kernel's settings for a kubelet, and start containerd."""
    for name, value in _EXPECTED_SYSCTLS.items():
        enclosure.run(f"file=$(mktemp -p /run); echo {value} >$file; mount --bind $file /proc/sys/{name}")
    enclosure.write("/etc/containerd/config.toml", _CONTAINERD)
    network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [_BRIDGE]}
    enclosure.write("/etc/cni/net.d/10-pods.conflist", json.dumps(network))
    enclosure.start("containerd", "containerd")
    enclosure.wait_for("ctr version")


def start(enclosure):
    """Start Kubernetes in an enclosure that has just booted."""
    enclosure.run(f"""
        ip link add lan up type bridge
        ip address add {ADDRESS}/24 dev lan
        ip route add 10.96.0.0/16 dev lan
    """)
    start_runtime(enclosure)
    enclosure.start("store", "dualmode member --data-dir=/var/lib/store")
    enclosure.start("kube-apiserver", f"{_API_SERVER} --etcd-servers=http://127.0.0.1:2379")
    enclosure.wait_for("kubectl get --raw /readyz")
    for name, flags in _COMPONENTS.items():
        enclosure.start(name, f"{name} --kubeconfig={_KUBECONFIG} {flags}")
    enclosure.start("coredns", "coredns -conf /etc/kubernetes/Corefile")
    enclosure.wait_for("kubectl wait --for=condition=Ready node/node")


def add_volume(enclosure, namespace, claim, path):
    """Provide the directory `path` as the local volume of a claim."""
    on_this_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node"]}]}
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "8Gi"},
        "claimRef": {"namespace": namespace, "name": claim},
        "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [on_this_node]}},
    }
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"{namespace}-{claim}"}}
    enclosure.run(f"mkdir -p {path}; kubectl create -f -", json.dumps(volume | {"spec": spec}))
