"""An operator's view of the chart's release `etcd` in one namespace."""

import base64
import itertools
import json
import secrets
from contextlib import contextmanager
from pathlib import Path

from dualmode.embed.member import wait_until
from tests.system.platforms import node
from tests.system.platforms.checks import etcdctl

TIMEOUT_SECONDS = 600


class Release:
    """A release of up to five members. Creating this object provides their volumes."""

    def __init__(self, enclosure, namespace):
        self.host, self.namespace = enclosure, namespace
        self.replicas = 3
        for ordinal in range(5):
            node.add_volume(enclosure, namespace, f"data-etcd-{ordinal}", self.volume(ordinal))

    def volume(self, ordinal):
        return f"/srv/{self.namespace}/{ordinal}"

    def addresses(self, port=2379):
        return [f"etcd-{one}.etcd-peers.{self.namespace}.svc.cluster.local:{port}" for one in range(self.replicas)]

    def create_namespace(self):
        """Create the namespace, and its Secret `etcd-tls` with certificates from the CA of the manual's release."""
        name, domain = self.namespace, f"{self.namespace}.svc.cluster.local"
        hosts = ",".join(f"{service}.{domain}" for service in ("etcd", "etcd-proxy", "etcd-peers", "*.etcd-peers"))
        self.host.run(f"""
            mkdir {name}; cp tls/ca.pem ca-key.pem {name}
            dualmode certs create --dir {name} --hosts '{hosts}'
            kubectl create namespace {name}
            kubectl -n {name} create secret generic etcd-tls --from-file={name}
        """)

    def kubectl(self, words):
        return self.host.run(f"kubectl -n {self.namespace} {words}", timeout_seconds=TIMEOUT_SECONDS)

    def ctl(self, words):
        return self.host.wait_for(f"{etcdctl(*self.addresses())} {words}")

    def upgrade(self, **values):
        self.replicas = values.get("replicas", self.replicas)
        self.host.run(f"helm upgrade etcd conf/helm -n {self.namespace} --reuse-values -f -", json.dumps(values))
        self.wait()

    def voters(self):
        """Return the IDs of the voters by name."""
        members = json.loads(self.ctl("member list -w json"))["members"]
        return {member.get("name"): member["ID"] for member in members if not member.get("isLearner")}

    def wait(self):
        """Wait until all pods are up to date and ready, and they are the cluster's voters."""
        self.kubectl("rollout status statefulset/etcd")
        names = {f"etcd-{ordinal}" for ordinal in range(self.replicas)}
        wait_until(lambda: self.voters().keys() == names, TIMEOUT_SECONDS, "the pods are the voters")
        self.ctl("endpoint health")

    def evict(self, ordinal):
        """Evict a pod as soon as the disruption budget allows that."""
        pod = f"etcd-{ordinal}"
        self.host.write(
            "eviction.json", json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        )
        request = f"kubectl create --raw /api/v1/namespaces/{self.namespace}/pods/{pod}/eviction -f eviction.json"
        self.host.run(f"until {request}; do sleep 0.2; done", timeout_seconds=TIMEOUT_SECONDS)

    @contextmanager
    def stopped(self, *ordinals):
        """Delete pods, and keep their successors from being scheduled until the block ends."""
        self.kubectl("cordon node")
        self.kubectl("delete pod " + " ".join(f"etcd-{ordinal}" for ordinal in ordinals))
        yield
        self.kubectl("uncordon node")

    @contextmanager
    def under_load(self, longest_pause_seconds=TIMEOUT_SECONDS):
        """Write during the block and until the cluster has recovered. Each member must then have every write."""
        name = f"writer-{secrets.token_hex(4)}"
        # The service's address stays valid while the DNS cache still has former addresses of all pods.
        addresses = [*self.addresses()[:3], f"etcd.{self.namespace}.svc.cluster.local:2379"]
        log, endpoints = f"/var/log/{name}.log", " ".join(f"https://{one}" for one in addresses)
        self.host.write("application.py", Path(__file__).with_name("application.py").read_text())
        self.host.run("rm -f stop")
        self.host.start(name, f"/opt/dualmode/bin/python -P application.py {name}/ {endpoints}")
        more_writes = f"lines=$(wc -l <{log}); until [ $(wc -l <{log}) -gt $((lines + 10)) ]; do sleep 1; done"
        try:
            self.host.run(more_writes)
            yield
            self.wait()
            self.host.run(more_writes)
        finally:
            self.host.run("touch stop")
        writes = [line.split() for line in self.host.run(f"grep ^{name} {log}").splitlines()]
        for address in self.addresses():
            found = json.loads(self.host.wait_for(f"{etcdctl(address)} get --prefix {name}/ -w json"))["kvs"]
            stored = {(base64.b64decode(one["key"]).decode(), str(one["mod_revision"])) for one in found}
            assert {(key, revision) for key, revision, _ in writes} - stored == set(), address
        pause_seconds = max(float(later[2]) - float(earlier[2]) for earlier, later in itertools.pairwise(writes))
        print(f"{len(writes)} writes, none lost; the longest pause was {pause_seconds:.1f} s")
        assert pause_seconds < longest_pause_seconds
