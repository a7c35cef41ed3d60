"""The rule for which certificates are a member's, where one CA signs for clients and peers and no names are listed.

A certificate is a member's if it has this member's own common name, or is valid for the host of a member or of
--cluster-hosts. Its key usages play no part, because most CAs give applications and members the same ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from dualmode.edge.tls.host_names import hosts_of, is_for
from dualmode.errors import PeerError
from dualmode.runtime.waking import WakeUp
from dualmode.urls import parse_url

if TYPE_CHECKING:
    from dualmode.edge.tls.contexts import ClientTls, ServerTls
    from dualmode.edge.tls.session import TlsSession

_LISTED_HOSTS: Final = 4


class MemberRule:
    """The rule of one peer port. It reads the files that are in use, which those on disk may no longer be."""

    def __init__(self, clients: ServerTls | None) -> None:
        """`clients` is the TLS configuration of the client ports. Without a CA there, the rule admits everything."""
        self._clients = clients
        #: The configurations with which this member serves and calls its peers.
        self.own: list[ServerTls | ClientTls] = []
        #: The URLs of --cluster-hosts.
        self.configured_urls: tuple[str, ...] = ()
        #: Returns the peer URLs of the members, as far as they are known at this stage of the start.
        self.member_urls: Callable[[], Iterable[str]] = tuple
        #: Set by each refusal, which may show that the list of members is outdated.
        self.refused = WakeUp()

    def check(self, session: TlsSession, now: float) -> None:
        """Raise PeerError, with the remedy, if the caller has a certificate of the clients' CA that is no member's."""
        clients = self._clients
        if clients is None or not clients.settings.trusted_ca_file or self._names_a_member(session):
            return
        name = session.common_name
        if name and name in (_common_name(one.loaded_files(now).get(one.settings.cert_file, b"")) for one in self.own):
            return
        authorities = _subjects(clients.loaded_files(now)[clients.settings.trusted_ca_file])
        # An issuer that cannot be read is empty. Names count rather than keys, which can only refuse more.
        if any(not issuer or issuer in authorities for issuer, _ in session.peer_chain().certificates):
            self.refused.set()
            names, addresses = hosts_of(session.certificate)
            raise PeerError(
                f"TLS: the certificate of {name or ''!r} names no member's host. For a member, reissue it with the "
                "host of its peer URL, or list all members in --peer-cert-allowed-cn. For a new one, first add its "
                "host to --cluster-hosts on the others, or run `dualmode ctl member add`. For a proxy, set "
                "--endpoints, --cacert, --cert and --key. The certificate is for "
                f"{', '.join([*names, *addresses][:_LISTED_HOSTS]) or 'no host'}"
            )

    def _names_a_member(self, session: TlsSession) -> bool:
        urls = (*self.configured_urls, *self.member_urls())
        if urls != session.member_urls:  # Open connections are checked every few seconds.
            certificate = session.certificate
            if not any(is_for(certificate, host) for host in _hosts(urls)):
                return False
            session.member_urls = urls
        return True


def _hosts(urls: Iterable[str]) -> Iterator[str]:
    """Yield the name for which the certificate at each URL must be valid."""
    for text in urls:
        try:
            url = parse_url(text)
        except ValueError:  # An etcd member accepts peer URLs that cannot be dialled.
            continue
        yield "localhost" if url.is_unix else url.host


@lru_cache(maxsize=8)
def _common_name(pem: bytes) -> str:
    from dualmode.edge.tls import certificates  # slow to import

    try:
        return certificates.common_name(pem)
    except certificates.PARSE_ERRORS:
        return ""


@lru_cache(maxsize=4)
def _subjects(bundle: bytes) -> frozenset[str]:
    from dualmode.edge.tls.certificates import read_certificates
    from dualmode.edge.tls.revocation import normalized_name

    return frozenset(normalized_name(one.subject) for one in read_certificates(bundle))
