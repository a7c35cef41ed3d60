"""The clients of the step `soak`: some stay for the whole run, and a steady flow of others come and go."""

from __future__ import annotations

import base64
import contextlib
import http.client
import itertools
import json
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import grpc

from dualmode.api import etcdserverpb as pb
from tests.harness.deployment import KEYS, PREFIX, key
from tests.harness.grpc_client import DEFAULT_TIMEOUT_SECONDS, Client, RequestFeed
from tests.harness.servers import Certificates

#: The common name of the client certificate, and the password with which it also logs in.
USER: Final = "app"
PASSWORD: Final = "app-password"
#: Large enough that 15 writes per second fill a memtable in about two minutes, and too small for a blob file.
VALUE: Final = b"v" * 8192
_ALL_KEYS: Final = {"key": PREFIX + b"keys/", "range_end": PREFIX + b"keys0"}
_WEBSOCKET: Final = {
    "connection": "Upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": base64.b64encode(bytes(16)).decode(),
}


class Churn:
    """A paced load on a proxy and its members. Calls may fail while a member is frozen; streams must continue."""

    def __init__(self, proxy: str, members: Sequence[str], tls: Certificates) -> None:
        self._proxy, self._tls = proxy, tls
        self._visited = itertools.cycle([server for member in members for server in (proxy, proxy, member)])
        self._client = Client(proxy, tls)
        self._numbers = itertools.count()
        self._stopping = threading.Event()
        #: Each repeated activity, and the interval between its starts.
        self._intervals_seconds: dict[Callable[[], None], float] = {
            self._write: 1 / 15,
            self._read_cached: 1 / 40,
            self._read: 1 / 5,
            self._visit: 1.0,
            self._visit_over_http: 1.0,
            self._watch_without_reading: 1.0,
        }
        self.succeeded: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        #: The events that no client should have seen.
        self.problems: list[str] = []

    @property
    def activities(self) -> list[str]:
        """The names of everything that `succeeded` counts."""
        return [*(activity.__name__[1:] for activity in self._intervals_seconds), "event", "renewal"]

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run the load for the duration of the block."""
        lease_id = self._client.LeaseGrant(TTL=60).ID
        work = [(self._repeat, item) for item in self._intervals_seconds.items()]
        work += [(self._follow, ()), (self._renew, (lease_id,))]
        threads = [threading.Thread(target=self._record_failure, args=(function, *args)) for function, args in work]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._stopping.set()
            self._client.close()
            for thread in threads:
                thread.join()

    def _record_failure(self, function: Callable[..., None], *args: Any) -> None:
        try:
            function(*args)
            problem = "it ended"
        except Exception as error:
            problem = repr(error)
        if not self._stopping.is_set():
            self.problems.append(f"{function.__name__[1:]}: {problem}")

    def _repeat(self, activity: Callable[[], None], interval_seconds: float) -> None:
        name, due = activity.__name__[1:], time.monotonic()
        while not self._stopping.wait(due - time.monotonic()):
            due = time.monotonic() + interval_seconds
            try:
                activity()
                self.succeeded[name] += 1
            except (grpc.RpcError, OSError, http.client.HTTPException):
                self.failed[name] += not self._stopping.is_set()

    # --- Clients that stay -----------------------------------------------------------------------------------

    def _write(self) -> None:
        self._client.Put(key=key(next(self._numbers) % KEYS), value=VALUE)

    def _read_cached(self) -> None:
        self._client.Range(key=key(self.succeeded["read_cached"] % 20), serializable=True, keys_only=True)

    def _read(self) -> None:
        self._client.Range(key=key(self.succeeded["read"] * 37 % KEYS), range_end=_ALL_KEYS["range_end"], limit=5)

    def _follow(self) -> None:
        """Watch the written keys, whose versions reveal a lost or repeated event."""
        versions: dict[bytes, int] = {}
        for response in self._client.watch(iter([pb.WatchRequest(create_request=_ALL_KEYS)])):
            assert not response.canceled, response
            for kv in (event.kv for event in response.events):
                assert kv.version == versions.get(kv.key, kv.version - 1) + 1, f"a gap before {kv.mod_revision}"
                versions[kv.key] = kv.version
                self.succeeded["event"] += 1

    def _renew(self, lease_id: int) -> None:
        def requests() -> Iterator[Any]:
            while not self._stopping.wait(1):
                yield pb.LeaseKeepAliveRequest(ID=lease_id)

        for response in self._client.keep_alive(requests()):
            assert response.TTL > 0, "the lease has expired"
            self.succeeded["renewal"] += 1

    # --- Clients that come and go ----------------------------------------------------------------------------

    def _visit(self) -> None:
        """Log in, hold a lease, watch and upload on a new connection, then disconnect without cleaning up."""
        server, own_key = next(self._visited), PREFIX + b"visitors/%d" % next(self._numbers)
        watches, renewals = RequestFeed(), RequestFeed()
        with Client(server, self._tls) as client, contextlib.ExitStack() as stack:
            stack.callback(watches.close)
            stack.callback(renewals.close)
            options = {
                "metadata": (("token", client.log_in(USER, PASSWORD).token),),
                "timeout": DEFAULT_TIMEOUT_SECONDS,
            }
            lease_id = client.LeaseGrant(TTL=5).ID
            watches.send(pb.WatchRequest(create_request={"key": own_key}))
            renewals.send(pb.LeaseKeepAliveRequest(ID=lease_id))
            events, renewed = client.watch(watches, **options), client.keep_alive(renewals, **options)
            next(renewed)
            next(events)
            client.Put(key=own_key, value=VALUE * 10, lease=lease_id)
            next(events)
            client.Range(key=own_key, serializable=True)

    def _visit_over_http(self) -> None:
        with self._https() as connection:
            _send(connection, "/v3/kv/range", {"key": _base64(key(0))}).read()
            connection.request("GET", "/v3/watch", headers=_WEBSOCKET)
            _expect(connection.getresponse(), 101).close()

    def _watch_without_reading(self) -> None:
        with self._https() as connection:
            fields = {name: _base64(value) for name, value in _ALL_KEYS.items()} | {"prev_kv": True}
            with _send(connection, "/v3/watch", {"create_request": fields}):
                self._stopping.wait(self.succeeded["watch_without_reading"] % 4 * 5)

    def _https(self) -> contextlib.closing[http.client.HTTPSConnection]:
        context = self._tls.client_context()
        return contextlib.closing(
            http.client.HTTPSConnection(self._proxy, timeout=DEFAULT_TIMEOUT_SECONDS, context=context)
        )


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _send(connection: http.client.HTTPConnection, path: str, request: dict[str, Any]) -> http.client.HTTPResponse:
    connection.request("POST", path, json.dumps(request))
    return _expect(connection.getresponse(), 200)


def _expect(response: http.client.HTTPResponse, status: int) -> http.client.HTTPResponse:
    if response.status != status:
        raise http.client.HTTPException(f"status {response.status}")
    return response
