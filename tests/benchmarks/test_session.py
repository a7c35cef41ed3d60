"""The Python load generator, against a real member."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks.load.http2 import frame
from benchmarks.load.result import LoadFailedError
from benchmarks.load.session import READY, Script, Session
from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import connect
from tests.harness.servers import Server, start_dualmode

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_dualmode(tmp_path_factory.mktemp("member")) as server:
        yield server


def puts(key: bytes) -> Script:
    while True:
        yield READY
        yield "KV/Put", pb.PutRequest(key=key)


def test_a_run_counts_exactly_the_operations_that_were_applied(member: Server) -> None:
    """`run` takes a stop condition. If that is true from the start, each stream does exactly one put."""
    with Session([member.target], lambda: puts(b"counted"), connections=3, streams=2) as session:
        assert session.run(lambda: True).operations == 6  # one for each stream of each connection
        result = session.run(lambda: session.started >= 100)
    with connect(member) as client:
        assert client.Range(key=b"counted").kvs[0].version == 6 + result.operations >= 106
    assert len(session.latencies_ms["KV/Put"]) == result.operations
    assert 0 < result.p50_ms <= result.p99_ms


def test_settings_are_acknowledged_before_the_first_run() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        opening = pool.submit(Session, [f"127.0.0.1:{listener.getsockname()[1]}"], lambda: puts(b"key"))
        with listener.accept()[0] as connection, connection.makefile("rb") as received:
            connection.sendall(frame(4, 0, 0))
            opening.result().close()
            assert received.read().endswith(frame(4, 1, 0))


def test_a_failed_call_is_raised_or_counted(member: Server) -> None:
    """Every put fails, because its key is empty."""
    with Session([member.target], lambda: puts(b"")) as session, pytest.raises(LoadFailedError, match="KV/Put failed"):
        session.run(lambda: True)
    with Session([member.target], lambda: puts(b""), streams=4, counts_failures=True) as session:
        assert session.run(lambda: True).failed == 4


def test_a_scheduled_load_does_not_exceed_its_rate(member: Server) -> None:
    with Session([member.target], lambda: puts(b"steady"), streams=4, per_second=100) as load:
        result = load.run(lambda: load.started >= 20)
    assert result.seconds >= (result.operations - 1) / 100
