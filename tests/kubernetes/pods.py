"""Pods of the rendered chart as local processes, with its exact commands, variables, mounts and probes.

A pod has its own address, a read-only root file system and no capabilities. If its node has an image, it runs in that
image as the chart's user. Otherwise it runs this checkout as the caller.
"""

from __future__ import annotations

import http.client
import os
import re
import shlex
import shutil
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.installation.image import Image
from tests.kubernetes.chart import Manifest
from tests.kubernetes.network import PodNetwork

TERMINATION_GRACE_SECONDS = 30
RESTART_DELAY_SECONDS = 10
_ANNOTATION = re.compile(r"metadata\.annotations\['(.*)'\]")


@dataclass
class Node:
    """What the pods share: the network, the image, the Secrets, and a directory for volumes and logs."""

    directory: Path
    network: PodNetwork
    image: Image | None
    secrets: dict[str, dict[str, bytes]] = field(default_factory=dict)

    def volume_of(self, pod_name: str) -> Path:
        """Return the directory of a pod's persistent volume."""
        return self.directory / "volumes" / pod_name

    def log_of(self, pod_name: str) -> Path:
        """Return the file with the output of all pods that have had this name."""
        return self.directory / f"{pod_name}.log"


class Pod:
    """One pod, made from a pod `template`. Call `poll` regularly to probe it and to restart its container."""

    def __init__(self, name: str, template: Manifest, node: Node) -> None:
        self.name, self.template, self._node = name, template, node
        [self._container] = template["spec"]["containers"]
        self.annotations: dict[str, str] = {}
        self._namespace, self.address = node.network.attach()
        self._mounts = {mount["mountPath"]: self._volume(mount["name"]) for mount in self._container["volumeMounts"]}
        self._security = template["spec"]["securityContext"]
        if node.image is not None:
            self._grant_volumes()
        #: The probes whose failure has killed the container.
        self.failed_probes: list[str] = []
        self._kill_at: float | None = None
        self._start()

    @property
    def is_terminating(self) -> bool:
        return self._kill_at is not None

    def terminate(self, number: int = signal.SIGTERM) -> None:
        """Begin to delete the pod."""
        self._kill_at, self.is_ready = time.monotonic() + TERMINATION_GRACE_SECONDS, False
        self.process.send_signal(number)

    def poll(self) -> bool:
        """Do what is due, and return whether the pod still exists."""
        now, has_exited = time.monotonic(), self.process.poll() is not None
        if self._kill_at is not None:
            if has_exited:
                self._node.network.detach(self._namespace)
                return False
            if now > self._kill_at:
                self.failed_probes.append("graceful shutdown")
                self.process.kill()
        elif not has_exited:
            self._probe(now)
        else:
            self.is_ready = False
            if now > self._started_at + RESTART_DELAY_SECONDS:
                self._start()
        return True

    def _volume(self, name: str) -> Path:
        volume = next((entry for entry in self.template["spec"]["volumes"] if entry["name"] == name), None)
        if volume is None:
            directory = self._node.volume_of(self.name)
            directory.mkdir(parents=True, exist_ok=True)
            return directory
        directory = self._node.directory / "volumes" / f"{self.name}.{name}"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        for source in volume.get("projected", {}).get("sources", ()):
            for item in source["secret"]["items"]:
                (directory / item["path"]).write_bytes(self._node.secrets[source["secret"]["name"]][item["key"]])
                (directory / item["path"]).chmod(volume["projected"]["defaultMode"])
        return directory

    def _grant_volumes(self) -> None:
        """Give `fsGroup` access to each volume whose root has another group, as the kubelet does."""
        for directory in self._mounts.values():
            if directory.stat().st_gid != self._security["fsGroup"]:
                subprocess.run(["chgrp", "-R", str(self._security["fsGroup"]), directory], check=True)
                subprocess.run(["chmod", "-R", "g+rwX", directory], check=True)
                directory.chmod(directory.stat().st_mode | stat.S_ISGID)

    def _variables(self) -> dict[str, str]:
        variables = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "PYTHONDONTWRITEBYTECODE": "1"}
        if self._node.image is not None:
            variables = dict(self._node.image.variables)
        for source in self._container.get("envFrom", ()):
            variables |= {key: value.decode() for key, value in self._node.secrets[source["secretRef"]["name"]].items()}
        for variable in self._container.get("env", ()):
            path = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            if path is None:
                variables[variable["name"]] = _expanded(variable["value"], variables)
            elif annotation := _ANNOTATION.fullmatch(path):
                variables[variable["name"]] = self.annotations.get(annotation[1], "")
            else:
                variables[variable["name"]] = {"metadata.name": self.name}[path]
        return variables

    def command(self, *words: str) -> tuple[list[str], dict[str, str]]:
        """Return the command line and the environment that run `words` inside the pod, as `kubectl exec` does."""
        read_only = [mount["mountPath"] for mount in self._container["volumeMounts"] if mount.get("readOnly")]
        if self._node.image is None:
            script = self._checkout_script(words, read_only)
        else:
            user = self._security["runAsUser"], self._security["runAsGroup"]
            script = self._node.image.script(words, user, self._mounts, read_only)
        return ["ip", "netns", "exec", self._namespace, "sh", "-ec", script], self._variables()

    def _checkout_script(self, words: Sequence[str], read_only: Sequence[str]) -> str:
        steps = ["mount -t tmpfs none /var/lib", "mount -t tmpfs none /run"]
        for path, source in self._mounts.items():
            steps += [f"mkdir -p {path}", f"mount --bind {source} {path}"]
        steps += [f"mount -o remount,bind,ro {path}" for path in (*read_only, "/var/lib", "/run", "/")]
        steps += ["cd /", f"exec setpriv --no-new-privs --bounding-set=-all {shlex.join(words)}"]
        return "\n".join(steps)

    def _start(self) -> None:
        variables = self._variables()
        arguments = [_expanded(argument, variables) for argument in self._container["args"]]
        command, _ = self.command(*self._container["command"], *arguments)
        with self._node.log_of(self.name).open("ab") as log:
            self.process = subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._started_at, self._has_started, self.is_ready = time.monotonic(), False, False
        self._probed_at: dict[str, float] = {}
        self._failures: dict[str, int] = {}

    def _probe(self, now: float) -> None:
        for kind in ("livenessProbe", "readinessProbe") if self._has_started else ("startupProbe",):
            probe = self._container[kind]
            if now < self._probed_at.get(kind, 0) + probe["periodSeconds"]:
                continue
            self._probed_at[kind] = now
            self._failures[kind] = 0 if self._responds(probe) else self._failures.get(kind, 0) + 1
            if not self._failures[kind]:
                self._has_started = True
                self.is_ready |= kind == "readinessProbe"
            elif self._failures[kind] >= probe["failureThreshold"]:
                self.is_ready = False
                if kind != "readinessProbe":
                    self.failed_probes.append(kind)
                    self.process.kill()

    def _responds(self, probe: Manifest) -> bool:
        [port] = [
            entry["containerPort"] for entry in self._container["ports"] if entry["name"] == probe["httpGet"]["port"]
        ]
        connection = http.client.HTTPConnection(self.address, port, timeout=probe.get("timeoutSeconds", 1))
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return 200 <= connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()


def _expanded(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)
