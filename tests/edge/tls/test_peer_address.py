"""The check that a peer's certificate matches its address, alone and in a listener."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs

from dualmode.edge.options import ServerOptions
from dualmode.edge.tls import ServerTls, TlsOptions
from dualmode.edge.tls.peer_address import PeerNameVerifier, addresses_of, is_one_of, names_of, names_to_verify
from dualmode.errors import PeerError
from tests.edge import certificates
from tests.edge.certificates import Certificates, context_trusting
from tests.edge.fakes import mux_with
from tests.edge.peers import dial_tls, get, serving


def names(*sans: str) -> tuple[tuple[str, str], ...]:
    """Convert names such as `ip 10.0.0.1` or `dns a.example` to the format of `getpeercert`."""
    kinds = {"ip": "IP Address", "dns": "DNS", "email": "email"}
    return tuple((kinds[kind], value) for kind, value in (san.split() for san in sans))


@pytest.mark.parametrize(
    ("sans", "host", "expected"),
    [
        ([], "10.0.0.1", ()),
        (["email a@b.example"], "10.0.0.1", ()),
        (["ip 10.0.0.2", "ip 10.0.0.1"], "10.0.0.1", ()),
        (["ip 10.0.0.1"], "::ffff:10.0.0.1", ()),
        (["ip 2001:DB8:0:0:0:0:0:1"], "2001:db8::1", ()),
        (["ip 10.0.0.2"], "10.0.0.1", None),
        (["ip 10.0.0.2", "dns a.example"], "10.0.0.1", ("a.example",)),
        (["ip 10.0.0.1", "dns a.example"], "10.0.0.1", ()),
        (["dns a.example", "dns *.b.example"], "10.0.0.1", ("a.example", "*.b.example")),
    ],
)
def test_a_certificate_is_checked_against_the_peer_address(
    sans: list[str], host: str, expected: tuple[str, ...] | None
) -> None:
    """`expected` holds the DNS names that remain to be resolved, or is None if the certificate is refused."""
    certificate = {"subjectAltName": names(*sans)}
    if expected is not None:
        assert names_to_verify(certificate, host) == expected
        return
    with pytest.raises(
        PeerError, match=r"for 10\.0\.0\.2, .* from 10\.0\.0\.1.*SetMemberLocalAddr.*--peer-skip-client"
    ):
        names_to_verify(certificate, host)


@pytest.mark.parametrize(
    ("pattern", "name", "matches"),
    [
        ("a.example", "a.example.", True),
        ("A.example", "a.EXAMPLE", True),
        ("a.example", "b.a.example", False),
        ("*.example", "a.example", True),
        ("*.example", "b.a.example", True),
        ("*.example", "example", False),
        ("*.example", "anexample", False),
    ],
)
def test_reverse_dns_names_are_matched_against_the_certificate(pattern: str, name: str, matches: bool) -> None:
    """`pattern` is in the certificate and `name` comes from reverse DNS. Here a wildcard may cover several labels."""
    assert is_one_of(["other.example", pattern], ["unknown.test", name]) == matches


def verifier_with(table: dict[str, Sequence[str]]) -> PeerNameVerifier:
    """Return a verifier that uses `table` for both forward and reverse lookups."""
    return PeerNameVerifier(lambda query: table.get(query, ()), lambda query: table.get(query, ()))


async def test_a_name_matches_by_forward_or_reverse_dns() -> None:
    """`check(address, names)` passes if DNS links the peer's address to one of its certificate's names.

    The dictionaries are fake DNS records. A wildcard name is never looked up.
    """
    await verifier_with({"10.0.0.1": ["a.example"]}).check("10.0.0.1", ["a.example"])
    await verifier_with({"a.example": ["10.0.0.9", "10.0.0.1"]}).check("10.0.0.1", ["b.example", "a.example"])
    for table in ({"*.example": ["10.0.0.1"]}, {"a.example": ["10.0.0.9"]}, {}):
        with pytest.raises(PeerError, match=r"connects from 10\.0\.0\.1"):
            await verifier_with(table).check("10.0.0.1", ["*.example", "a.example"])


def test_the_system_resolver_resolves_localhost_in_both_directions() -> None:
    assert "localhost" in names_of("127.0.0.1")
    assert "127.0.0.1" in addresses_of("localhost")
    assert tuple(names_of("not an address")) == addresses_of("a..b") == ()


def issue_member_certificate(certs: Certificates, directory: Path, *hosts: str) -> tuple[str, str]:
    """Issue a certificate and a key for the given hosts."""
    files = str(directory / "member.pem"), str(directory / "member-key.pem")
    certificates.write_pair(certs.authority.issue_cert(*hosts, common_name="member"), *files)
    return files


def server_options(
    certs: Certificates, verifier: PeerNameVerifier | None = None, *, checks: bool = True
) -> ServerOptions:
    settings = TlsOptions(
        certs.cert, certs.key, trusted_ca_file=certs.ca, client_cert_auth=True, checks_caller_address=checks
    )
    return ServerOptions(tls=ServerTls(settings, print, verifier))


@pytest.mark.parametrize(
    ("hosts", "checks", "is_served"),
    [
        (["127.0.0.1"], True, True),
        (["192.0.2.1"], True, False),
        (["192.0.2.1"], False, True),
        (["localhost"], True, True),
        (["192.0.2.1", "localhost"], True, True),
        (["elsewhere.example"], True, False),
    ],
)
async def test_a_member_is_served_only_from_an_address_in_its_certificate(
    certs: Certificates, tmp_path: Path, hosts: list[str], checks: bool, is_served: bool
) -> None:
    """The peer connects from 127.0.0.1 (localhost) with a certificate for `hosts`. `checks` enables the check."""
    context = context_trusting(certs)
    context.load_cert_chain(*issue_member_certificate(certs, tmp_path, *hosts))
    verifier = verifier_with({"127.0.0.1": ["localhost"]})
    with capture_logs() as lines:
        async with serving(
            mux_with(), "https://127.0.0.1:0", options=server_options(certs, verifier, checks=checks)
        ) as (
            _,
            address,
        ):
            response = await get(await dial_tls(address, context, ["http/1.1"]), "/reply")
    assert response.endswith(b"/reply||member") == is_served
    rejections = [line["error"] for line in lines if line["event"] == "rejected connection"]
    assert [f"for {hosts[0]}, but the peer connects from 127.0.0.1" in error for error in rejections] == [True] * (
        not is_served
    )


async def test_other_peers_are_served_while_a_dns_lookup_hangs(certs: Certificates, tmp_path: Path) -> None:
    """The peer that needs the lookup is served once DNS responds."""
    lookup_started, may_resolve = trio.Event(), threading.Event()
    token = trio.lowlevel.current_trio_token()

    def hanging_lookup(address: str) -> list[str]:
        token.run_sync_soon(lookup_started.set)
        may_resolve.wait(10)
        return ["localhost"]

    by_name, by_address = context_trusting(certs), context_trusting(certs)
    by_name.load_cert_chain(*issue_member_certificate(certs, tmp_path, "localhost"))
    by_address.load_cert_chain(*issue_member_certificate(certs, tmp_path, "127.0.0.1"))
    verifier = PeerNameVerifier(hanging_lookup, lambda name: ())
    try:
        async with serving(mux_with(), "https://127.0.0.1:0", options=server_options(certs, verifier)) as (_, address):
            waiting = await dial_tls(address, by_name, ["http/1.1"])
            async with trio.open_nursery() as nursery:
                responses: list[bytes] = []

                async def send_request() -> None:
                    responses.append(await get(waiting, "/reply"))

                nursery.start_soon(send_request)
                await lookup_started.wait()
                assert b"/reply||member" in await get(await dial_tls(address, by_address, ["http/1.1"]), "/reply")
                assert not responses
                may_resolve.set()
            assert b"/reply||member" in responses[0]
    finally:
        may_resolve.set()
