"""The checks of test_image.py, which run in namespaces of their own so that the image's fixed ports are free."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import psutil

from dualmode.embed.member import wait_until
from tests.installation.image import Image, image_under_test
from tests.interop.namespaces import require_own_namespaces
from tests.interop.servers import ETCDCTL

TIMEOUT_SECONDS = 120


class Host:
    """A machine that runs containers of one image, all on its own network and with the same volume."""

    def __init__(self, image: Image) -> None:
        self.image = image
        [mount_point] = image.config["Volumes"]
        self.volume = Path("volume").absolute()
        # A new volume starts as a copy of its mount point, including the owner.
        subprocess.run(["cp", "--archive", f"{image.root}{mount_point}", self.volume], check=True)
        self._mounts = {mount_point: self.volume}

    def _command(self, words: Sequence[str]) -> list[str]:
        script = self.image.script(words, self.image.own_user, self._mounts)
        return ["unshare", "--mount", "--pid", "--fork", "sh", "-ec", script]

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Start the entry point as process 1, with the image's default arguments if there are none."""
        command = self._command([*self.image.config["Entrypoint"], *(arguments or self.image.config["Cmd"])])
        return subprocess.Popen(command, env=self.image.variables, stdout=sys.stderr)

    def execute(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        options = {"stdout": subprocess.PIPE, "text": True, "timeout": TIMEOUT_SECONDS}
        return subprocess.run(self._command(words), env=self.image.variables, check=check, **options)

    def is_healthy(self) -> bool:
        kind, *words = self.image.config["Healthcheck"]["Test"]
        assert kind == "CMD"
        return self.execute(*words, check=False).returncode == 0


def single_member(host: Host) -> None:
    assert "compiled" in host.execute("dualmode", "--version").stdout
    host.execute("python", "-c", "import obstore, pyrage")
    for command, output in ((("put", "hello", "world"), "OK\n"), (("get", "hello"), "hello\nworld\n")):
        container = host.start()
        wait_until(host.is_healthy, TIMEOUT_SECONDS, "the health check passes")
        [member] = psutil.Process(container.pid).children()
        assert member.uids().effective == host.image.own_user[0] != 0
        assert host.execute("etcdctl", *command).stdout == output
        member.terminate()
        assert container.wait(10) == 0  # Container engines kill it after 10 s.
    assert not host.is_healthy()


def cluster_behind_a_proxy(host: Host) -> None:
    hosts = [f"127.0.0.{number}" for number in (1, 2, 3)]
    host.execute("dualmode", "certs", "create", "--dir=/data", f"--hosts={','.join(hosts)}")

    def tls(prefix: str, name: str) -> list[str]:
        files = (f"cert-file=/data/{name}.pem", f"key-file=/data/{name}-key.pem", "trusted-ca-file=/data/ca.pem")
        return [f"--{prefix}{option}" for option in (*files, "client-cert-auth")]

    for address in hosts:
        host.start(
            *("member", f"--name={address}", f"--data-dir=/data/{address}", *tls("", "server"), *tls("peer-", "peer")),
            *(f"--{kind}-client-urls=https://{address}:2379" for kind in ("listen", "advertise")),
            *(f"--{kind}-peer-urls=https://{address}:2380" for kind in ("listen", "initial-advertise")),
            "--initial-cluster=" + ",".join(f"{one}=https://{one}:2380" for one in hosts),
        )
    host.start(
        *("proxy", "--listen-client-urls=https://127.0.0.1:23790", "--data-dir=/data/proxy", *tls("", "server")),
        *("--cacert=/data/ca.pem", "--cert=/data/proxy.pem", "--key=/data/proxy-key.pem"),
        "--endpoints=" + ",".join(f"https://{one}:2379" for one in hosts),
    )
    etcdctl = [ETCDCTL, "--endpoints=https://127.0.0.1:23790", f"--cacert={host.volume}/ca.pem"]
    etcdctl += [f"--cert={host.volume}/client-root.pem", f"--key={host.volume}/client-root-key.pem"]

    def output_of(*words: str) -> str:
        return subprocess.run([*etcdctl, *words], stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_SECONDS).stdout

    wait_until(lambda: output_of("put", "hello", "world") == "OK\n", TIMEOUT_SECONDS, "the proxy accepts a write")
    assert output_of("get", "hello") == "hello\nworld\n"
    watch = subprocess.Popen([*etcdctl, "watch", "--rev=1", "watched"], stdout=subprocess.PIPE, text=True)
    assert output_of("put", "watched", "1") == "OK\n"
    assert [watch.stdout.readline() for _ in range(3)] == ["PUT\n", "watched\n", "1\n"]


if __name__ == "__main__":
    require_own_namespaces()
    check = {"single_member": single_member, "cluster_behind_a_proxy": cluster_behind_a_proxy}[sys.argv[1]]
    check(Host(image_under_test()))
    print("passed")
