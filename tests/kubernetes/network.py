"""A pod network of network namespaces on one bridge, with CoreDNS as its name server."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Iterable
from itertools import count
from pathlib import Path

from tests.interop.namespaces import require_own_namespaces
from tests.interop.processes import start_program
from tests.kubernetes.chart import NAMESPACE

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
GATEWAY = "10.244.0.1"
#: Names without a record fall through to an empty root zone, so no query leaves the name server.
_COREFILE = """\
. {{
    bind {gateway}
    hosts {records} {{
        reload 1s
        fallthrough
    }}
    file {root_zone}
}}
"""
_ROOT_ZONE = ". 5 IN SOA ns.invalid. admin.invalid. 1 5 5 5 5\n"


def run(command: str) -> None:
    subprocess.run(shlex.split(command), check=True)


class PodNetwork:
    """The network, which exists only inside the calling process's own namespaces. No address is used twice."""

    def __init__(self, directory: Path) -> None:
        require_own_namespaces()
        self._numbers = count(2)
        self._records = directory / "records"
        self._zones: dict[str, list[tuple[str, str]]] = {}
        self.publish(DOMAIN, ())
        run("mount -t tmpfs none /run")
        run("ip link add pods address 02:00:00:00:00:01 type bridge")
        run(f"ip address add {GATEWAY}/16 dev pods")
        run("ip link set pods up")
        resolver = directory / "resolv.conf"
        resolver.write_text(f"nameserver {GATEWAY}\nsearch {DOMAIN} svc.cluster.local cluster.local\noptions ndots:5\n")
        run(f"mount --bind {resolver} /etc/resolv.conf")
        (root_zone := directory / "root.zone").write_text(_ROOT_ZONE)
        (directory / "Corefile").write_text(
            _COREFILE.format(gateway=GATEWAY, records=self._records, root_zone=root_zone)
        )
        start_program(["coredns", "-conf", str(directory / "Corefile")], directory / "coredns.log")

    def attach(self) -> tuple[str, str]:
        """Create a network namespace, and return its name and its address."""
        number = next(self._numbers)
        name, address = f"pod{number}", f"10.244.{number // 250}.{number % 250 + 1}"
        run(f"ip netns add {name}")
        run(f"ip link add {name} master pods up type veth peer name eth0 netns {name}")
        for command in ("link set lo up", f"address add {address}/16 dev eth0", "link set eth0 up"):
            run(f"ip -n {name} {command}")
        return name, address

    def detach(self, name: str) -> None:
        """Remove a namespace. Packets to its address are lost from then on."""
        run(f"ip link delete {name}")
        run(f"ip netns delete {name}")

    def publish(self, domain: str, records: Iterable[tuple[str, str]]) -> None:
        """Replace a domain's DNS records with pairs of an address and a name. CoreDNS serves them up to 1 s later."""
        self._zones[domain] = list(records)
        staged = self._records.with_suffix(".new")
        staged.write_text("".join(f"{address} {name}\n" for zone in self._zones.values() for address, name in zone))
        staged.replace(self._records)
