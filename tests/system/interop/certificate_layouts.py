"""The ways in which clusters ordinarily get their certificates from one CA, and a cluster that runs with one of them.

Member N is at the address 127.0.0.1N, or has the name mN.etcd.test in a hosts file that only the members see.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path

import httpx
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from tests.edge.tls.shapes import CLIENT_AUTH, SERVER_AUTH, Issued, issue
from tests.harness.cluster import PROGRAMS, Cluster, ClusterMember, Program
from tests.harness.namespaces import unshare_command
from tests.harness.servers import make_certificates

BOTH = x509.ExtendedKeyUsage([*CLIENT_AUTH, *SERVER_AUTH])
_NAMES = [f"m{number}.etcd.test" for number in range(1, 6)]


@dataclass(frozen=True)
class Request:
    """What a certificate is issued for."""

    common_name: str
    hosts: Sequence[str] = ()
    usages: x509.ExtendedKeyUsage = field(default_factory=lambda: BOTH)


@dataclass(frozen=True)
class Layout:
    """A member's certificates by its number and host, the one for serving first, and an application's."""

    member: Callable[[int, str], Sequence[Request]]
    application: Request
    has_names: bool = True
    #: Whether the client port asks for certificates. If not, the CA's only part there is to sign `--cert-file`.
    has_client_certificates: bool = True


_SHOP = Request("shop", ["shop.apps.test"])


def _split(number: int, host: str) -> Sequence[Request]:
    return Request(host, [host], SERVER_AUTH), Request(f"{host}-client", [host], CLIENT_AUTH)


LAYOUTS = {
    "kubeadm": Layout(
        lambda number, host: [Request(f"node{number}", [f"node{number}", "localhost", host, "127.0.0.1"])],
        Request("kube-apiserver-etcd-client", (), CLIENT_AUTH),
        has_names=False,
    ),
    "cfssl": Layout(
        lambda number, host: [Request(f"member{number}", [host, "127.0.0.1", f"member{number}.local"])],
        Request("client", (), CLIENT_AUTH),
        has_names=False,
    ),
    "cert-manager": Layout(lambda number, host: [Request("", ["*.etcd.test"])], Request("", ["shop.apps.test"])),
    "vault": Layout(lambda number, host: [Request(host, [host])], _SHOP),
    "split": Layout(_split, _SHOP),
    "split-without-hosts": Layout(
        lambda number, host: [Request(host, [host], SERVER_AUTH), Request("etcd-peer", (), CLIENT_AUTH)], _SHOP
    ),
    "half-split": Layout(
        lambda number, host: _split(number, host) if number in (1, 4) else [Request(host, [host])], _SHOP
    ),
    "passwords": Layout(lambda number, host: [Request(host, [host])], _SHOP, has_client_certificates=False),
    "user-named-like-another-host": Layout(
        lambda number, host: [Request("peer", [host])], Request("m2.etcd.test", (), CLIENT_AUTH)
    ),
    "user-named-like-the-own-host": Layout(
        lambda number, host: [Request(host, [host])], Request("m1.etcd.test", (), CLIENT_AUTH)
    ),
    "hosts-in-common-names": Layout(
        lambda number, host: [Request(f"node{number}", [host], SERVER_AUTH), Request(host, (), CLIENT_AUTH)], _SHOP
    ),
    "application-with-a-wildcard": Layout(
        lambda number, host: [Request(f"node{number}", [host])], Request("ingress", ["*.etcd.test"])
    ),
    "members-with-wildcards": Layout(lambda number, host: [Request(f"node{number}", ["*.etcd.test"])], _SHOP),
    # The newcomer's certificate is a later one, which also has its host.
    "certs-create": Layout(
        lambda number, host: [Request("peer", _NAMES[: max(3, number)])], Request("root", (), CLIENT_AUTH)
    ),
}


class LayoutCluster(Cluster):
    """A cluster with TLS on both ports, one CA and no listed names. Its members are called m1, m2 and so on."""

    def __init__(self, directory: Path, layout: Layout) -> None:
        super().__init__(directory, tls=make_certificates(directory / "certs"), has_relays=False)
        self._layout = layout
        key = serialization.load_pem_private_key((directory / "certs/ca-key.pem").read_bytes(), None)
        self._ca = Issued(x509.load_pem_x509_certificate((directory / "certs/ca.pem").read_bytes()), key)
        self.application = self._issue("application", layout.application)
        #: The file with the certificate and the key with which each member calls the others.
        self.calling: dict[str, Path] = {}
        hosts = directory / "hosts"
        hosts.write_text(f"127.0.0.1 localhost {' '.join(_NAMES)} shop.apps.test\n")
        unshare = [word for word in unshare_command() if word in ("unshare", "--map-root-user", "--mount")]
        self._with_hosts = (*unshare, "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts))

    def _issue(self, name: str, request: Request) -> Path:
        hosts = [x509.IPAddress(ip_address(one)) if one[0].isdigit() else x509.DNSName(one) for one in request.hosts]
        extensions = [request.usages, *([x509.SubjectAlternativeName(hosts)] if hosts else [])]
        issued, file = issue(request.common_name, self._ca, *extensions), self.directory / f"certs/{name}.pem"
        file.write_bytes(issued.pem + issued.key_pem)
        return file

    def _address(self, name: str) -> str:
        return "127.0.0.1" if self._layout.has_names else f"127.0.0.1{name[1:]}"

    def prepare(self, name: str, program: Program, flags: Sequence[str] = ()) -> ClusterMember:
        command = PROGRAMS[program] if isinstance(program, str) else program
        member = super().prepare(name, (*self._with_hosts, *command), flags)
        host = f"{name}.etcd.test" if self._layout.has_names else self._address(name)
        member.peer_url = f"https://{host}:{member.listen_port}"
        member.flags += (f"--listen-peer-urls=https://{self._address(name)}:{member.listen_port}",)
        if not self._layout.has_client_certificates:
            member.flags += ("--client-cert-auth=false", "--trusted-ca-file=")
        for prefix, request in zip(("peer", "peer-client"), self._layout.member(int(name[1:]), host), strict=False):
            file = self.calling[name] = self._issue(f"{name}-{prefix}", request)
            member.flags += (f"--{prefix}-cert-file={file}", f"--{prefix}-key-file={file}")
        return member

    def admits(self, name: str, certificate: Path) -> bool:
        """Return whether the peer port of a member lists the members for a caller with this certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(certificate)
        url = f"https://{self._address(name)}:{self.members[name].listen_port}/members"
        try:
            return "peerURLs" in httpx.get(url, verify=context, trust_env=False, timeout=30).text
        except httpx.TransportError:
            return False
