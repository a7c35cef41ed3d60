"""Client errors and exit codes when members are removed or shut down gracefully under load."""

from __future__ import annotations

import http.client
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.harness.cluster import Cluster
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop


class JsonWriters:
    """Clients that each put to one member on their own connection until it stops accepting writes."""

    def __init__(self, target: str) -> None:
        self._target = target
        self._stopping = threading.Event()
        self.written = 0
        #: How long each refused or broken write took.
        self.refused_seconds: list[float] = []

    @contextmanager
    def running(self, count: int = 4) -> Iterator[None]:
        threads = [threading.Thread(target=self._write) for _ in range(count)]
        for thread in threads:
            thread.start()
        try:
            eventually(lambda: self.written > 20, "writes succeed")
            yield
        finally:
            self._stopping.set()
            for thread in threads:
                thread.join()

    def _write(self) -> None:
        connection = None
        while not self._stopping.is_set():
            began = time.monotonic()
            try:
                connection = connection or http.client.HTTPConnection(self._target, timeout=20)
                connection.request("POST", "/v3/kv/put", b'{"key": "YQ=="}')
                response = connection.getresponse()
                response.read()
                is_written = response.status == 200
            except ConnectionRefusedError:
                return
            except (OSError, http.client.HTTPException):
                connection, is_written = None, False
            if is_written:
                self.written += 1
            else:
                self.refused_seconds.append(time.monotonic() - began)


def test_a_removed_member_and_a_leader_shut_down_gracefully_under_load(tmp_path: Path) -> None:
    """Writes to a removed member fail quickly instead of timing out. A stopped leader hands over and exits with 0.

    Neither logs an internal error, whose message would say "please report it".
    """
    with Cluster(tmp_path, flags=("--strict-reconfig-check=false",)) as cluster:
        cluster.start_new(dict.fromkeys(("one", "two", "three"), "dualmode"))
        leader = cluster.wait_for_leader()
        removed = next(name for name in cluster.members if name != leader)
        process, writers = cluster.members[removed].running, JsonWriters(cluster.members[removed].target)
        with writers.running():
            cluster.remove(removed, via=leader)
        assert max(writers.refused_seconds, default=0.0) < 3  # the request timeout is 7 seconds
        assert "please report it" not in process.log_path.read_text()

        process = cluster.members[leader].running
        with JsonWriters(cluster.members[leader].target).running():
            assert process.stop() == 0
        log = process.log_path.read_text()
        assert "handing over the leadership" in log
        assert "please report it" not in log
