"""An installed release of the chart: what Kubernetes' controllers do with its workloads and Services."""

from __future__ import annotations

import signal
import subprocess
import time
from collections.abc import Callable
from typing import Any

from tests.kubernetes.chart import NAMESPACE, RELEASE, Manifest, render
from tests.kubernetes.pods import Node, Pod


class Release:
    """The pods of a release. They are started, probed and replaced only while `wait_until` runs."""

    def __init__(self, node: Node, namespace: str = NAMESPACE, **values: Any) -> None:
        self._namespace, self._domain = namespace, f"{namespace}.svc.cluster.local"
        self.node = node
        self.pods: dict[str, Pod] = {}
        #: The names of pods that are not started again for now.
        self.suspended: set[str] = set()
        self._values: dict[str, Any] = {}
        self._manifests: dict[tuple[str, str], Manifest] = {}
        self._records: list[tuple[str, str]] = []
        self.upgrade(**values)

    def upgrade(self, **values: Any) -> None:
        """Change values, as `helm upgrade --reuse-values` does."""
        self._values |= values
        self._manifests = render(self._namespace, **self._values)

    @property
    def wanted(self) -> dict[str, Manifest]:
        """The template of each pod that should exist."""
        return {
            f"{name}-{ordinal}": manifest["spec"]["template"]
            for (kind, name), manifest in self._manifests.items()
            if kind in ("StatefulSet", "Deployment")
            for ordinal in range(manifest["spec"]["replicas"])
        }

    @property
    def is_rolled_out(self) -> bool:
        """Whether exactly the wanted pods exist and are ready."""
        current = {name: pod.template for name, pod in self.pods.items()}
        return current == self.wanted and all(pod.is_ready for pod in self.pods.values())

    def wait_until(self, condition: Callable[[], object], timeout_seconds: float = 180) -> float:
        """Reconcile until `condition` holds, and return the seconds that it took."""
        began = time.monotonic()
        while True:
            self._reconcile()
            if condition():
                return time.monotonic() - began
            ready = {name: pod.is_ready for name, pod in self.pods.items()}
            assert time.monotonic() < began + timeout_seconds, f"timed out; the pods' readiness is {ready}"
            time.sleep(0.2)

    def stop(self, *names: str, number: int = signal.SIGTERM) -> None:
        """Delete pods, and keep them from being started again until `suspended` is cleared."""
        self.suspended |= set(names)
        for name in names:
            self.pods[name].terminate(number)
        self.wait_until(lambda: self.pods.keys().isdisjoint(names))

    def execute(self, pod_name: str, *words: str) -> str:
        """Run a command in a pod and return its output."""
        command, variables = self.pods[pod_name].command(*words)
        result = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def run_backup_job(self) -> None:
        """Run the CronJob once."""
        template = self._manifests["CronJob", f"{RELEASE}-backup"]["spec"]["jobTemplate"]["spec"]["template"]
        job = Pod("backup", template, self.node)
        self.wait_until(lambda: job.process.poll() is not None)
        assert job.process.returncode == 0, self.node.log_of("backup").read_text()

    def _reconcile(self) -> None:
        wanted = self.wanted
        for name, pod in list(self.pods.items()):
            assert not pod.failed_probes, f"{name} was killed: {pod.failed_probes}"
            if not pod.poll():
                del self.pods[name]
            elif name not in wanted and not pod.is_terminating:
                pod.terminate()
        for name in wanted.keys() - self.pods.keys() - self.suspended:
            self.pods[name] = Pod(name, wanted[name], self.node)
        self._replace_one_outdated_pod(wanted)
        records = self._dns_records()
        if records != self._records:
            self._records = records
            self.node.network.publish(self._domain, records)

    def _replace_one_outdated_pod(self, wanted: dict[str, Manifest]) -> None:
        """Go down from the highest ordinal. With the Parallel policy, Kubernetes does not look at the lower ones."""
        for name in reversed(wanted):
            pod = self.pods.get(name)
            if pod is not None and pod.template != wanted[name] and not pod.is_terminating:
                pod.terminate()
            if pod is None or not pod.is_ready:
                return

    def _dns_records(self) -> list[tuple[str, str]]:
        """Return the records of all Services. A cluster IP is represented by the addresses of the ready pods."""
        records = []
        for (kind, service), manifest in self._manifests.items():
            spec = manifest.get("spec", {})
            for name, pod in self.pods.items():
                if kind != "Service" or not spec["selector"].items() <= pod.template["metadata"]["labels"].items():
                    continue
                if pod.is_ready or spec.get("publishNotReadyAddresses"):
                    own = [f"{name}.{service}.{self._domain}"] if spec.get("clusterIP") == "None" else []
                    records.append((pod.address, " ".join([*own, f"{service}.{self._domain}"])))
        return records
