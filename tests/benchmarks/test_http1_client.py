"""The HTTP/1.1 load client: its requests, its response parsing and a run against a member."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.h2load import LoadFailedError
from benchmarks.http1_client import Http1Connection
from benchmarks.measure import Bench
from benchmarks.targets import started
from benchmarks.workloads import ONE, WORKLOADS, Shape

ANSWER = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\nDate: today\r\n\r\n{}"


def asked() -> Http1Connection:
    connection = Http1Connection("127.0.0.1:1", "/v3/kv/put", "/v3/kv/range", headers=((b"authorization", b"abc"),))
    assert connection.request(b"{}", path=1) == 1
    return connection


def test_a_response_completes_with_its_last_byte() -> None:
    for cut in range(len(ANSWER)):
        connection = asked()
        assert connection.receive(ANSWER[:cut]) == []
        assert connection.receive(ANSWER[cut:]) == [(1, b"{}"), (1, None)]
        assert connection.request(b"") == 2
        assert connection.receive(ANSWER) == [(2, b"{}"), (2, None)]


@pytest.mark.parametrize(
    "answer",
    [
        ANSWER.replace(b"200", b"400"),
        ANSWER.replace(b"Content-Length: 2", b"Transfer-Encoding: chunked"),
        ANSWER + ANSWER,
    ],
    ids=["refused", "without a length", "two"],
)
def test_an_unexpected_response_fails_the_run(answer: bytes) -> None:
    with pytest.raises(LoadFailedError):
        asked().receive(answer)


def test_a_request_includes_its_headers() -> None:
    sent = bytes(asked().output)
    assert sent.startswith(b"POST /v3/kv/range HTTP/1.1\r\nHost: 127.0.0.1:1\r\n")
    assert sent.endswith(b"\r\nauthorization: abc\r\nContent-Length: 2\r\n\r\n{}")


@pytest.mark.slow
@pytest.mark.interop
def test_everything_can_be_measured_without_h2load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("benchmarks.h2load.PROGRAM", None)
    with started("dualmode", "ours", ONE, tmp_path) as target:
        bench = Bench(target, ONE, tmp_path, "native")
        bench.fill()
        for workload in WORKLOADS:
            sample = bench.sample(workload, Shape(3, 1), 0.01)
            assert sample.operations >= 3, workload.name
