"""Publish a job's status in its log, to systemd and over HTTP, from threads that no backup can block."""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from typing import Any, Final

from dualmode.backups.recording.status import JobStatus
from dualmode.errors import StartError
from dualmode.runtime.systemd import show_status
from dualmode.urls import Url

_CHECK_SECONDS: Final = 2.0
_MAX_CONNECTIONS: Final = 32


class _Handler(BaseHTTPRequestHandler):
    """The response to one request for /livez, /readyz or /metrics."""

    server: _Server
    timeout = 5

    def handle(self) -> None:
        with suppress(OSError):  # The client has left.
            super().handle()

    def do_GET(self) -> None:
        code, text = self._page(self.path.partition("?")[0])
        body = text.encode(errors="replace")
        self.send_response_only(code)
        self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _page(self, path: str) -> tuple[int, str]:
        if path == "/metrics":
            return 200, self.server.status.metrics()
        if path == "/readyz" and (problem := self.server.status.problem()):
            return 503, f"{problem}\n"
        if path in ("/readyz", "/livez"):
            return 200, "ok\n"
        return 404, "a backup job serves /livez, /readyz and /metrics\n"

    def log_message(self, *_: Any, **__: Any) -> None:
        """Keep probes out of the log."""


class _Server(socketserver.ThreadingTCPServer):
    """A listener with a bounded number of threads. A member's listeners would need an event loop."""

    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, url: Url, status: JobStatus) -> None:
        self.status = status
        self._slots = threading.Semaphore(_MAX_CONNECTIONS)
        # As for a member, 0.0.0.0 includes IPv6, which may be all that a pod has.
        self._is_dual_stack = url.host in ("", "0.0.0.0", "::") and socket.has_dualstack_ipv6()  # noqa: S104
        host = "::" if self._is_dual_stack else url.socket_host
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        # Only a resolved address includes the IPv6 zone.
        address: Any = socket.getaddrinfo(host, url.port)[0][4] if "%" in host else (host, url.port)
        super().__init__(address, _Handler)

    def server_bind(self) -> None:
        if self._is_dual_stack:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return self._slots.acquire(blocking=False)

    def finish_request(self, request: Any, client_address: Any) -> None:
        try:
            super().finish_request(request, client_address)
        finally:
            self._slots.release()


def _report_until(stop: threading.Event, status: JobStatus) -> None:
    shown = ""
    while not stop.is_set():
        status.log_lag()
        line = status.problem() or "backups are up to date"
        if line != shown:
            show_status(line)
            shown = line
        stop.wait(_CHECK_SECONDS)


@contextmanager
def publishing(status: JobStatus, urls: Sequence[Url]) -> Iterator[None]:
    """Publish `status` until the block ends. Raises StartError if one of `urls` cannot be bound."""
    with ExitStack() as stack:
        for url in urls:
            try:
                server = stack.enter_context(_Server(url, status))
            except OSError as error:
                raise StartError(f"cannot listen on {url}: {error.strerror}; change --listen-metrics-urls") from None
            threading.Thread(target=server.serve_forever, name="metrics", daemon=True).start()
            stack.callback(server.shutdown)
        stop = threading.Event()
        stack.callback(stop.set)
        threading.Thread(target=_report_until, args=(stop, status), name="status", daemon=True).start()
        yield
