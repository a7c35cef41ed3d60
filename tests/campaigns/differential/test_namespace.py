"""A namespace responds to random operations like a separate server, and leaves other keys unchanged."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from tests.campaigns.differential.json_transport import JsonTransport
from tests.campaigns.differential.namespaced import NamespacedRun
from tests.campaigns.differential.reset import reset_servers
from tests.campaigns.differential.transport import GrpcTransport
from tests.harness.grpc_client import Client
from tests.harness.servers import Server, start_proxy

pytestmark = pytest.mark.interop

OPERATIONS = 600
#: Ends in 0xff, so the end of its range cannot be found by incrementing the last byte.
PREFIX = b"n\xff"
OUTSIDE_KEYS = (b"\0", b"a", b"n", b"n\xfe", b"n\xfe\xff", b"o", b"o\0", b"z", b"\xff", b"\xff\xff")


def keys_outside_namespace(client: Client) -> list[tuple[bytes, bytes, int]]:
    """Return the key, value and version of every key outside the namespace."""
    kvs = client.Range(key=b"\0", range_end=b"\0").kvs
    return [(kv.key, kv.value, kv.version) for kv in kvs if not kv.key.startswith(PREFIX)]


@pytest.mark.full
@pytest.mark.parametrize(
    ("upstream_fixture", "transport", "share_watches", "seed"),
    [
        ("other_etcd", GrpcTransport, False, 31),
        ("other_etcd", GrpcTransport, False, 32),
        ("dualmode", GrpcTransport, False, 33),
        ("other_etcd", JsonTransport, True, 34),
        ("dualmode", JsonTransport, True, 35),
    ],
)
def test_a_namespace_responds_like_a_separate_server(
    etcd: Server,
    upstream_fixture: str,
    transport: type[GrpcTransport] | type[JsonTransport],
    share_watches: bool,
    seed: int,
    request: pytest.FixtureRequest,
    tmp_path: Path,
) -> None:
    """Random requests get the same responses from a proxy with --namespace as from an etcd of their own.

    Keys that the proxy's member stores outside the namespace prefix stay unchanged.
    """
    member: Server = request.getfixturevalue(upstream_fixture)
    # non-text bytes, passed as a shell would pass them
    flags = (f"--namespace={PREFIX.decode(errors='surrogateescape')}", f"--share-watches={str(share_watches).lower()}")
    with (
        Client(member.target) as outside,
        start_proxy(tmp_path, member.url, flags=flags) as proxy,
        contextlib.closing(transport(etcd.target)) as left,
        contextlib.closing(transport(proxy.target)) as right,
    ):
        for key in OUTSIDE_KEYS:
            outside.Put(key=key, value=b"foreign")
        before = keys_outside_namespace(outside)
        assert len(before) == len(OUTSIDE_KEYS)
        report = NamespacedRun(left, right, seed, reset_servers(left.client, right.client)).run_random(OPERATIONS)
        if report.difference is not None:
            tail = "\n".join(line[:300] for line in list(report.history_lines())[-10:])
            pytest.fail(f"{report.difference}\n\nthe last operations:\n{tail}", pytrace=False)
        assert len(report.history) >= OPERATIONS
        reset_servers(left.client, right.client)  # auth is off again
        assert keys_outside_namespace(outside) == before
        outside.DeleteRange(key=b"\0", range_end=b"\0")
