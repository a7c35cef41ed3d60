"""Locks work in FastAPI handlers and dependencies under uvicorn, with reused connections and large bodies."""

from __future__ import annotations

import http.client
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import dualmode
from dualmode.embed.member import wait_until
from tests.embed.projects import web_server
from tests.harness.processes import free_port

ROUTES = (
    "streaming-handler",
    "helper-task",
    "block-dependency",
    "handle-dependency",
    "acquire-dependency",
    "async-dependency",
    "handler",
    "permit-dependency",
)
CONNECTIONS = 6
#: Large enough for uvicorn to pause and resume reading.
BODY = bytes(1024 * 1024)

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("projects")]


@pytest.mark.full
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_concurrent_requests_lose_no_update_and_leave_no_lock_held(python: str, loop: str) -> None:
    port, paths = free_port(), ROUTES * 2
    options = f"--loop {loop} --port {port} --log-level warning --timeout-keep-alive 600".split()
    command = [python, "-m", "uvicorn", "tests.embed.locking_service:app", *options]

    def send_requests(_: int) -> list[tuple[str, bytes]]:
        responses = []
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=50)) as connection:
            for path in paths:
                connection.request("POST", f"/{path}", BODY, {"Content-Type": "application/octet-stream"})
                responses.append((path, connection.getresponse().read()))
        return responses

    with (
        dualmode.Member() as member,
        member.client() as etcd,
        web_server(command, "fastapi_service", port, ETCDCTL_ENDPOINTS=member.url),
        ThreadPoolExecutor(CONNECTIONS) as pool,
    ):
        etcd.put("counter", "0")
        for responses in pool.map(send_requests, range(CONNECTIONS)):
            assert responses == [(path, b"true") for path in paths]
        assert etcd.get("counter").text == str(CONNECTIONS * len(paths))
        wait_until(lambda: not etcd.leases(), 30, "every lock and permit is released")
