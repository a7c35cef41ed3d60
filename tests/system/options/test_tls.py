"""The effects of the TLS options on client and peer connections."""

from __future__ import annotations

import datetime
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tests.edge.certificates import Certificates, revocation_list, write_pair
from tests.edge.peers import dial_tls, get
from tests.system.options.security import mutual_tls
from tests.system.options.servers import (
    address_of,
    free_url,
    in_background,
    listening,
    member_settings,
    proxy_settings,
    running_member,
)


def client_context(certs: Certificates, pair: tuple[str, str] | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=certs.ca)
    context.load_cert_chain(*(pair or (certs.client_cert, certs.client_key)))
    return context


def issue(certs: Certificates, directory: Path, host: str, common_name: str) -> tuple[str, str]:
    pair = str(directory / f"{common_name}.pem"), str(directory / f"{common_name}-key.pem")
    write_pair(certs.authority.issue_cert(host, common_name=common_name), *pair)
    return pair


async def is_served(url: str, context: ssl.SSLContext) -> bool:
    try:
        async with await dial_tls(address_of(url), context) as stream:
            return (await get(stream, "/")).startswith(b"HTTP/1.1 200")
    except trio.BrokenResourceError:
        return False


@asynccontextmanager
async def client_listener(directory: Path, certs: Certificates, *flags: str) -> AsyncIterator[str]:
    url = free_url("https")
    async with listening(proxy_settings(directory, url, *mutual_tls(certs), *flags)):
        yield url


@asynccontextmanager
async def peer_listener(directory: Path, certs: Certificates, *flags: str) -> AsyncIterator[str]:
    url = free_url("https")
    async with listening(member_settings(directory, free_url(), *mutual_tls(certs, "peer-"), *flags, peer_url=url)):
        yield url


@pytest.mark.parametrize("flag", ["--client-cert-allowed-cn=bob", "--client-cert-allowed-hostname=bob.example"])
async def test_only_clients_with_an_allowed_name_are_served(tmp_path: Path, certs: Certificates, flag: str) -> None:
    async with client_listener(tmp_path, certs, flag) as url:
        assert await is_served(url, client_context(certs, issue(certs, tmp_path, "bob.example", "bob")))
        assert not await is_served(url, client_context(certs, issue(certs, tmp_path, "eve.example", "eve")))


@pytest.mark.parametrize(
    ("flags", "accepted"),
    [
        ((), [True, True]),
        (("--tls-min-version=TLS1.3",), [False, True]),
        (("--tls-max-version=TLS1.2",), [True, False]),
    ],
)
async def test_only_tls_versions_within_the_limits_are_accepted(
    tmp_path: Path, certs: Certificates, flags: tuple[str, ...], accepted: list[bool]
) -> None:
    served = []
    async with client_listener(tmp_path, certs, *flags) as url:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            context = client_context(certs)
            context.minimum_version = context.maximum_version = version
            served.append(await is_served(url, context))
    assert served == accepted


async def test_only_the_listed_cipher_suites_are_accepted(tmp_path: Path, certs: Certificates) -> None:
    async with client_listener(tmp_path, certs, "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256") as url:
        for cipher, is_allowed in (("ECDHE-ECDSA-AES128-GCM-SHA256", True), ("ECDHE-ECDSA-AES256-GCM-SHA384", False)):
            context = client_context(certs)
            context.maximum_version = ssl.TLSVersion.TLSv1_2
            context.set_ciphers(cipher)
            assert await is_served(url, context) is is_allowed


async def test_self_signed_cert_validity_is_in_years(tmp_path: Path) -> None:
    url = free_url("https")
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    async with (
        listening(proxy_settings(tmp_path, url, "--auto-tls", "--self-signed-cert-validity=7")),
        await dial_tls(address_of(url), context) as stream,
    ):
        certificate = x509.load_der_x509_certificate(stream.getpeercert(binary_form=True))
    validity = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    assert round(validity / datetime.timedelta(days=365)) == 7


async def test_peer_crl_file_rejects_a_revoked_certificate(tmp_path: Path, certs: Certificates) -> None:
    valid, revoked = (issue(certs, tmp_path, "127.0.0.1", name) for name in ("valid", "revoked"))
    crl = tmp_path / "crl.pem"
    crl.write_bytes(revocation_list(certs.authority, revoked[0]).public_bytes(Encoding.PEM))
    async with peer_listener(tmp_path, certs, f"--peer-crl-file={crl}") as url:
        assert await is_served(url, client_context(certs, valid))
        assert not await is_served(url, client_context(certs, revoked))


@pytest.mark.parametrize("is_skipped", [False, True])
async def test_a_peer_with_another_address_is_served_only_if_san_verification_is_skipped(
    tmp_path: Path, certs: Certificates, is_skipped: bool
) -> None:
    other_address = issue(certs, tmp_path, "127.0.0.9", "behind-nat")
    async with peer_listener(tmp_path, certs, f"--peer-skip-client-san-verification={is_skipped}") as url:
        assert await is_served(url, client_context(certs, other_address)) is is_skipped


async def test_peer_client_cert_file_is_presented_to_other_members(tmp_path: Path, certs: Certificates) -> None:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certs.ca)
    context.load_cert_chain(certs.cert, certs.key)
    context.verify_mode = ssl.CERT_REQUIRED
    listeners = await trio.open_ssl_over_tcp_listeners(0, context, host="127.0.0.1", https_compatible=True)
    own, other = free_url("https"), f"https://127.0.0.1:{listeners[0].transport_listener.socket.getsockname()[1]}"
    send, subjects = trio.open_memory_channel[object](100)

    async def record_subject(stream: trio.SSLStream[trio.SocketStream]) -> None:
        await stream.do_handshake()
        send.send_nowait(stream.getpeercert()["subject"])
        await trio.sleep_forever()

    settings = member_settings(
        tmp_path,
        free_url(),
        *mutual_tls(certs, "peer-"),
        f"--peer-client-cert-file={certs.client_cert}",
        f"--peer-client-key-file={certs.client_key}",
        f"--initial-cluster=m={own},other={other}",
        peer_url=own,
    )
    async with (
        in_background(partial(trio.serve_listeners, record_subject, listeners)),
        running_member(settings, wait=False),
    ):
        with trio.fail_after(60):
            assert (("commonName", "alice"),) in await subjects.receive()  # the name in `certs.client_cert`
