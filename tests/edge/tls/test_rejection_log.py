"""A member logs that a client refused its certificate, as the troubleshooting page promises."""

import asyncio

import pytest
import trio

import dualmode
from dualmode.embed.member import wait_until
from tests.edge import certificates

pytestmark = pytest.mark.slow


def get_blocking(url, **options):
    with dualmode.Client(url, **options) as client:
        client.get("a")


async def get_async(url, **options):
    async with dualmode.AsyncClient(url, **options) as client:
        await client.get("a")


@pytest.mark.parametrize(
    "get",
    [
        get_blocking,
        lambda url, **options: asyncio.run(get_async(url, **options)),
        lambda url, **options: trio.run(lambda: get_async(url, **options)),
    ],
    ids=["blocking", "asyncio", "trio"],
)
def test_a_wrong_name_and_an_unknown_ca_are_logged_as_rejected_connections(certs, tmp_path, get):
    mistakes = {
        "bad certificate": {"ca_file": certs.ca, "server_name": "other.test"},
        "unknown ca": {"ca_file": certificates.make(tmp_path).ca},
    }
    with dualmode.Member(cert_file=certs.cert, key_file=certs.key, log_level="info") as member:
        for reason, options in mistakes.items():
            with pytest.raises(dualmode.EtcdError):
                get(member.url, timeout=1, **options)
            wait_until(lambda reason=reason: has_logged_rejection(member, reason), 10, f"the log names {reason}")


def has_logged_rejection(member, reason):
    return any("rejected connection" in line and reason in line for line in member.log().splitlines())
