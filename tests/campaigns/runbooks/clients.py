"""The campaign's clients, which write unique keys and record the acknowledged ones."""

from __future__ import annotations

import time
from itertools import count
from pathlib import Path
from typing import Any

import dualmode
from tests.campaigns.linearizability.threads import Threads
from tests.harness.ledger import Ledger

PREFIX = "written/"
VALUE = b"x" * 100
USER, PASSWORD = "app", "secret"
#: The pause between a client's writes, and before it reconnects after a failure.
PAUSE_SECONDS = 0.1


class Clients:
    """Writer threads. Half connect to the members with a certificate, and half to the proxy with a password."""

    def __init__(self, directory: Path, members: list[str], proxy: str, ledger: Ledger, threads: Threads) -> None:
        self._certificates = directory / "certs"
        self._members = members
        self._proxy = proxy
        self._ledger = ledger
        self._threads = threads
        #: The number of writes that failed or timed out.
        self.failed = 0
        self._longest_pause_seconds = 0.0
        self._acknowledged_at = time.monotonic()

    def _client(self, through_proxy: bool, timeout: float) -> Any:
        """Return a new client. One is created after each failure, because certificates may have been rotated."""
        files = self._certificates
        if through_proxy:
            return dualmode.Client(self._proxy, ca_file=files / "ca.pem", user=USER, password=PASSWORD, timeout=timeout)
        pair = {"cert_file": files / "client-root.pem", "key_file": files / "client-root-key.pem"}
        return dualmode.Client(*self._members, ca_file=files / "ca.pem", timeout=timeout, **pair)

    def start(self, number: int) -> None:
        """Start `number` writers."""
        self._acknowledged_at = time.monotonic()
        for index in range(number):
            self._threads.start(self._write, index)

    def _write(self, number: int) -> None:
        keys = (f"{PREFIX}{number}/{sequence}" for sequence in count())
        while not self._threads.is_over.is_set():
            try:
                with self._client(number % 2 == 1, 5.0) as etcd:
                    while not self._threads.is_over.is_set():
                        key = next(keys)
                        write = self._ledger.begin({key.encode(): VALUE})
                        self._ledger.acknowledge(write, etcd.put(key, VALUE).revision)
                        self._record_pause()
                        time.sleep(PAUSE_SECONDS)
            except (dualmode.EtcdError, OSError, ValueError):
                self.failed += 1
                time.sleep(PAUSE_SECONDS)

    def _record_pause(self) -> None:
        now = time.monotonic()
        self._longest_pause_seconds = max(self._longest_pause_seconds, now - self._acknowledged_at)
        self._acknowledged_at = now

    def take_longest_pause(self) -> float:
        """Return the longest time in seconds without an acknowledged write since the previous call."""
        taken, self._longest_pause_seconds = self._longest_pause_seconds, 0.0
        return taken

    def read_keys(self) -> list[dualmode.KeyValue]:
        """Return the writers' keys that the cluster has, waiting until it responds."""
        deadline = time.monotonic() + 120
        while True:
            try:
                with self._client(False, 30.0) as etcd:
                    return list(etcd.get_prefix(PREFIX))
            except (dualmode.EtcdError, OSError):
                if time.monotonic() > deadline:
                    raise
                time.sleep(PAUSE_SECONDS)
