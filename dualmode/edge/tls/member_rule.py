"""The rule for which certificates are a member's, where the peers' CA also serves clients and no names are listed.

A certificate is a member's if it has this member's own common name, or an alternative name that equals the host of a
member or of --cluster-hosts. Applications often have a wildcard, or a machine's name as their common name, so those
count only if this member's calling certificate relies on the same. Key usages play no part, because most CAs give
applications and members the same ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from dualmode.edge.tls.host_names import alternative_names
from dualmode.edge.tls.name_matching import is_valid_for
from dualmode.errors import PeerError
from dualmode.runtime.waking import WakeUp
from dualmode.urls import parse_url

if TYPE_CHECKING:
    from dualmode.edge.tls.contexts import ClientTls, ServerTls
    from dualmode.edge.tls.session import TlsSession

_LISTED_HOSTS: Final = 4
_EXACT: Final = "alternative name"


class _Names(NamedTuple):
    """The common name and the alternative names of a certificate."""

    common_name: str
    dns_names: Sequence[str]
    addresses: Sequence[str]

    def is_exactly_for(self, host: str) -> bool:
        """Return whether an alternative name equals `host`."""
        return is_valid_for(host, [name for name in self.dns_names if "*" not in name], self.addresses)

    def naming_of(self, hosts: Sequence[str]) -> str | None:
        """Return the strongest way in which the certificate names one of `hosts`, or None if it names none."""
        if any(map(self.is_exactly_for, hosts)):
            return _EXACT
        way, names = ("wildcard", self.dns_names) if self.dns_names else ("common name", [self.common_name])
        return way if any(is_valid_for(host, names, ()) for host in hosts) else None

    def shares_common_name_with(self, own: _Names) -> bool:
        """Return whether both have one common name. If that is a host of `own`, a user may be named after it too."""
        name = own.common_name
        return bool(name) and name == self.common_name and (self.is_exactly_for(name) or not own.is_exactly_for(name))


class MemberRule:
    """The rule of one peer port. It reads the files that are in use, which those on disk may no longer be."""

    def __init__(self, clients: ServerTls | None) -> None:
        """`clients` is the TLS configuration of the client ports. Without one, the rule admits everything."""
        self._clients = clients
        #: The configurations with which this member serves and calls its peers, in this order.
        self.own: list[ServerTls | ClientTls] = []
        #: The URLs of --cluster-hosts.
        self.configured_urls: tuple[str, ...] = ()
        #: Returns the peer URLs of the members, as far as they are known at this stage of the start.
        self.member_urls: Callable[[], Iterable[str]] = tuple
        #: Set by each refusal, which may show that the list of members is outdated.
        self.refused = WakeUp()

    def check(self, session: TlsSession, now: float) -> None:
        """Raise PeerError, with the remedy, if the caller has a certificate of a shared CA that is no member's."""
        urls = (*self.configured_urls, *self.member_urls())
        if urls == session.member_urls:  # Open connections are checked every few seconds.
            return
        certificate, hosts = session.certificate, list(_hosts(urls))
        dns_names, addresses = (alternative_names(certificate, kind) for kind in ("DNS", "IP Address"))
        caller = _Names(session.common_name or "", dns_names, addresses)
        own = [_own_names(one.loaded_files(now).get(one.settings.cert_file, b"")) for one in self.own]
        if (naming := caller.naming_of(hosts)) and naming in (_EXACT, own[-1].naming_of(hosts)):
            session.member_urls = urls
            return
        if any(map(caller.shares_common_name_with, own)):
            return
        shared = self._shared_authorities(now)
        # An issuer that cannot be read is empty. Names count rather than keys, which can only refuse more.
        if shared and any(not issuer or issuer in shared for issuer, _ in session.peer_chain().certificates):
            self.refused.set()
            raise PeerError(
                f"TLS: the certificate of {caller.common_name!r} names no member's host. For a member, reissue it with "
                "the host of its peer URL as an alternative name, or list all members in --peer-cert-allowed-cn. For a "
                "new one, first add its host to --cluster-hosts on the others, or run `dualmode ctl member add`. For a "
                "proxy, set --endpoints, --cacert, --cert and --key. Its alternative names are: "
                f"{', '.join([*dns_names, *addresses][:_LISTED_HOSTS]) or 'none'}"
            )

    def _shared_authorities(self, now: float) -> set[str]:
        """Return the CAs that the client port trusts, and all of the peers' if one of those has a part there."""
        if self._clients is None:
            return set()
        files, settings, peers = self._clients.loaded_files(now), self._clients.settings, self.own[0]
        above = set(_issuers(files[settings.cert_file]).values())
        # That file may end below the root, which the peers' files then name.
        for pem in peers.loaded_files(now).values():
            above |= {issuer for subject, issuer in _issuers(pem).items() if subject in above}
        of_peers = _issuers(peers.loaded_files(now)[peers.settings.trusted_ca_file])
        trusted = set(_issuers(files.get(settings.trusted_ca_file, b"")))
        # While a CA is being replaced, the client port may have only one of the two.
        return trusted if of_peers.keys().isdisjoint(above | trusted) else trusted.union(of_peers)


def _hosts(urls: Iterable[str]) -> Iterator[str]:
    """Yield the name for which the certificate at each URL must be valid."""
    for text in urls:
        try:
            url = parse_url(text)
        except ValueError:  # An etcd member accepts peer URLs that cannot be dialled.
            continue
        yield "localhost" if url.is_unix else url.host


@lru_cache(maxsize=8)
def _own_names(pem: bytes) -> _Names:
    from dualmode.edge.tls import certificates  # slow to import

    try:
        own, *_ = certificates.read_certificates(pem)
        return _Names(certificates.common_name(pem), *certificates.alternative_names(own))
    except certificates.PARSE_ERRORS:
        return _Names("", (), ())


@lru_cache(maxsize=16)
def _issuers(pem: bytes) -> dict[str, str]:
    """Return the issuer of each certificate in a file, by its subject."""
    from dualmode.edge.tls.certificates import read_certificates
    from dualmode.edge.tls.revocation import normalized_name

    return {normalized_name(one.subject): normalized_name(one.issuer) for one in read_certificates(pem)}
