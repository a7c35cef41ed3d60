"""Which certificates of connected clients are kept, and what the findings say about them."""

from datetime import UTC, datetime, timedelta
from functools import cache
from types import SimpleNamespace

import pytest
import trio
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from dualmode.diagnosis.checks import diagnose
from dualmode.diagnosis.observation import Observation, ObservedCertificate, ObservedClient
from dualmode.edge.tls import connected_clients
from dualmode.edge.tls.connected_clients import MAX_CERTIFICATES, SAMPLE_SECONDS, ConnectedClients
from dualmode.edge.tls.monitor import CertificateMonitor

NOW = datetime(2027, 1, 1, tzinfo=UTC)
DAY = 86_400
authority = cache(trustme.CA)


def connection(days_left, lifetime_days=365, name="app", der=None):
    if der is None:
        end = NOW + timedelta(days_left)
        leaf = authority().issue_cert("app", not_before=end - timedelta(lifetime_days), not_after=end)
        der = x509.load_pem_x509_certificate(leaf.cert_chain_pems[0].bytes()).public_bytes(Encoding.DER)
    return SimpleNamespace(client_certificate=lambda: der, peer=SimpleNamespace(common_name=name, address="10.0.0.5:7"))


def clients_of(connections):
    return ConnectedClients(lambda: list(connections), NOW.timestamp)


async def days_left(clients):
    await clients.sample()
    return [(one.expires_at - NOW.timestamp()) / DAY for one in clients.certificates]


async def test_those_that_expire_first_are_kept_once_each_across_steps(monkeypatch):
    monkeypatch.setattr(connected_clients, "_CONNECTIONS_PER_STEP", 4)
    connections = [connection(days) for days in (*range(20, 5, -1), 1, 300)]
    assert await days_left(clients_of(connections * 2)) == [1, *range(6, 5 + MAX_CERTIFICATES)]


async def test_healthy_certificates_that_expire_sooner_do_not_displace_one_that_is_due():
    weekly = [connection(3, lifetime_days=7) for _ in range(MAX_CERTIFICATES)]
    assert (await days_left(clients_of([*weekly, connection(5)])))[0] == 5


@pytest.mark.parametrize("lifetime_days", [1 / 24, 1, 3])
@pytest.mark.parametrize("left", [0.001, -30])
async def test_a_short_lived_certificate_is_left_out(lifetime_days, left):
    assert await days_left(clients_of([connection(left, lifetime_days)])) == []


async def test_a_connection_without_a_readable_certificate_is_left_out():
    assert await days_left(clients_of([connection(0, der=b""), connection(0, der=b"junk"), connection(2)])) == [2]


async def test_a_renewal_counts_once_no_connection_has_the_old_certificate():
    clients = clients_of(connections := [connection(2), connection(365)])
    assert await days_left(clients) == [2, 365]
    del connections[0]
    assert await days_left(clients) == [365]


async def test_the_metrics_have_no_name():
    clients = clients_of([connection(2, name="billing")])
    await clients.sample()
    monitor = CertificateMonitor([], [], of_clients=lambda: clients.certificates)
    [(labels, expires_at)] = monitor.metric().items()
    assert (expires_at, monitor.lifetime_metric()) == (NOW.timestamp() + 2 * DAY, {labels: 365 * DAY})
    assert "billing" not in labels[0]


async def test_the_log_names_a_client_once(autojump_clock, monkeypatch):
    logged = []
    monkeypatch.setattr(connected_clients, "_log", SimpleNamespace(warning=lambda text, **more: logged.append(more)))
    clients = clients_of([connection(2, name="a\nb"), connection(200)])
    await clients.sample()  # The first one may import in a thread, during which this clock would jump.
    with trio.move_on_after(3.5 * SAMPLE_SECONDS):
        await clients.run()
    assert [line["client"] for line in logged] == ["'a\\nb' at 10.0.0.5:7"]


def test_an_expired_client_is_only_a_warning_and_shares_it_with_the_members_files():
    clients = ObservedClient("client certificate 1F", -DAY), ObservedClient("client certificate 2F", 15 * DAY)
    [found] = diagnose(Observation("m1", certificates=(ObservedCertificate("a.pem", DAY),), clients=clients))
    assert (found.problem, found.severity) == ("certificate-expiring", "warning")
    assert found.evidence == "a.pem on m1 expires in 1.0 days. The client certificate 1F, connected to m1, has expired."
    assert "Replace the files" in found.remedy
    assert "restart the client" in found.remedy
