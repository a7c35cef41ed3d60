"""The client that misbehaves. It is an ordinary user, or anonymous, and may use only the keys under `PREFIX`."""

from __future__ import annotations

import base64
import gzip
import itertools
import random
import socket
import ssl
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from google.protobuf.json_format import MessageToJson

from dualmode.api import etcdserverpb as pb
from dualmode.api.descriptors import POOL
from dualmode.api.methods import METHODS, ROWS, Row
from dualmode.api.protobuf_versions import class_of
from dualmode.rpc.grpc.framing import frame, prefix
from dualmode.runtime.varints import varint
from tests.campaigns.isolation.links import INITIAL_WINDOW_SIZE, Http2Link, dial
from tests.http import wire

PREFIX: Final = b"/bad/"
#: The keys that exist from the start. Together they make a large response, and the first 8 an inline one.
LARGE_KEYS: Final = [PREFIX + b"large/%02d" % number for number in range(30)]
LARGE_VALUE: Final = bytes(100_000)
_LARGE_RANGE: Final = {"key": PREFIX + b"large/", "range_end": PREFIX + b"large0"}
_KEY: Final = PREFIX + b"key"
_RANGE, _TXN = METHODS["etcdserverpb.KV/Range"], METHODS["etcdserverpb.KV/Txn"]
_WATCH: Final = METHODS["etcdserverpb.Watch/Watch"]
_LONGEST_HOLD_SECONDS: Final = 10.0


@dataclass(frozen=True)
class Target:
    """A member or a proxy, with its addresses for gRPC and for JSON."""

    name: str
    grpc: str
    http: str


def _path(row: Row) -> bytes:
    return f"/{row.name}".encode()


def _request(row: Row) -> Any:
    """Return a request for a method that is valid as far as the client's permissions allow."""
    descriptor = POOL.FindMethodByName(row.name.replace("/", ".")).input_type
    known = {"key": _KEY, "TTL": 5, "create_request": {"key": _KEY}, "success": [{"request_put": {"key": _KEY}}]}
    if row.name.startswith("v3"):
        known["name"] = PREFIX + b"lock"
    return class_of(descriptor)(**{name: known[name] for name in known if name in descriptor.fields_by_name})


def _nested_txn(depth: int, width: int) -> bytes:
    message = b""
    for _ in range(depth):
        operation = b"\x22" + varint(len(message)) + message
        message = (b"\x12" + varint(len(operation)) + operation) * width
    return message


class BadClient:
    """A seeded sequence of misbehaviours, each on a new connection."""

    def __init__(self, seed: int, context: ssl.SSLContext, targets: list[Target], log_in: Callable[[], str]) -> None:
        self._random = random.Random(seed)
        self._context = context
        self._log_in = log_in
        self._token = ""
        self._target = targets[0]
        #: The sockets of the current misbehaviour, and those left open, each with the time at which it is closed.
        self._opened: list[socket.socket] = []
        self._held: list[tuple[float, socket.socket]] = []
        self._rows = self._shuffled(list(ROWS))
        self._json_rows = self._shuffled([row for row in ROWS if row.json_paths])
        behaviours = [getattr(self, name) for name in vars(type(self)) if name.startswith("send_")]
        self._steps = self._shuffled(list(itertools.product(behaviours, targets)))
        #: The number of steps after which every misbehaviour has reached every target.
        self.round_steps = len(behaviours) * len(targets)
        self.done: Counter[str] = Counter()

    def step(self) -> str:
        """Misbehave once, and return a description of what was done."""
        behaviour, self._target = next(self._steps)
        # The first round is not anonymous, so that a short run reaches the handlers.
        is_anonymous = self._random.random() < 0.2 and self.done.total() >= self.round_steps
        hold_seconds = self._random.uniform(0, _LONGEST_HOLD_SECONDS)
        self._token = "" if is_anonymous else self._log_in()
        with suppress(OSError):  # The server may close this client's connection, or ignore it.
            behaviour()
        self._held += [(time.monotonic() + hold_seconds, sock) for sock in self._opened]
        self._opened.clear()
        self.close(time.monotonic())
        name = behaviour.__name__.removeprefix("send_")
        self.done[name] += 1
        return f"{name} at the {self._target.name}"

    def close(self, until: float = float("inf")) -> None:
        """Close the connections that were to stay open until that time."""
        for due, sock in self._held:
            if due <= until:
                sock.close()
        self._held = [(due, sock) for due, sock in self._held if due > until]

    def _shuffled(self, items: list[Any]) -> Iterator[Any]:
        order = random.Random(self._random.random())
        while True:
            yield from order.sample(items, len(items))

    def _http2(self, window_bytes: int = 2**30) -> Http2Link:
        self._opened.append(sock := dial(self._target.grpc, self._context, "h2"))
        return Http2Link(sock, self._token, window_bytes)

    def _http1(self, data: bytes) -> ssl.SSLSocket:
        self._opened.append(sock := dial(self._target.http, self._context, "http/1.1"))
        sock.sendall(data)
        return sock

    def _head(self, path: str, fields: bytes, method: bytes = b"POST") -> bytes:
        token = b"authorization: %b\r\n" % self._token.encode() if self._token else b""
        return b"%b %b HTTP/1.1\r\nhost: localhost\r\n%b%b\r\n\r\n" % (method, path.encode(), token, fields)

    def _post(self, row: Row, body: bytes) -> bytes:
        return self._head(row.json_paths[0], b"content-length: %d" % len(body)) + body

    def _each(self, rows: Iterator[Row], *first: Row) -> list[Row]:
        return [*first, *itertools.islice(rows, 3)]

    @staticmethod
    def _burst(link: Http2Link, row: Row, request: Any, count: int, after: Callable[[int], bytes]) -> range:
        """Send `count` calls in one write, each followed by the frames from `after`. Return their stream IDs."""
        body, heads = frame(request.SerializeToString()), [link.head(_path(row)) for _ in range(count)]
        ends = not row.name.endswith(("/Watch", "/LeaseKeepAlive"))
        link.sock.sendall(
            b"".join(head + wire.data(stream_id, body, ends) + after(stream_id) for stream_id, head in heads)
        )
        return range(heads[0][0], heads[-1][0] + 1, 2)

    # --- Oversized and deeply nested requests ------------------------------------------------------------------

    def send_oversized_messages(self) -> None:
        link = self._http2()
        for row in self._each(self._rows):
            link.wait_for(link.call(_path(row), frame(bytes(self._random.randrange(2_200_000, 3_000_000)))))

    def send_countless_fields(self) -> None:
        link = self._http2()
        link.wait_for(link.call(_path(_TXN), frame(b"\x0a\x00" * 700_000)))
        link.wait_for(link.call(_path(next(self._rows)), frame(b"\xf8\x07\x00" * 500_000)))

    def send_compression_bombs(self) -> None:
        link, packed = self._http2(), gzip.compress(b"\x0a\x00" * 500_000)
        for row in self._each(self._rows, _TXN, _TXN):
            link.call(_path(row), b"\1" + frame(packed)[1:], (b"grpc-encoding", b"gzip"))

    def send_nested_transactions(self) -> None:
        link = self._http2()
        for depth, width in ((45, 1), (3000, 1), (11, 2), (17, 2)):
            link.wait_for(link.call(_path(_TXN), frame(_nested_txn(depth, width))))

    def send_oversized_json(self) -> None:
        bodies = [b'{"compare":[' + b"{}," * 450_000 + b"{}]}", b'{"key":"' + b"A" * 5_000_000 + b'"}']
        self._http1(self._post(_TXN, bodies[0])).recv(1)
        self._http1(self._post(next(self._json_rows), self._random.choice(bodies))).recv(1)

    def send_nested_json(self) -> None:
        self._http1(self._post(_TXN, b'{"success":[{"request_txn":' * 2000 + b"{}" + b"}]}" * 2000)).recv(1)
        for row in self._each(self._json_rows, _WATCH):
            self._http1(self._post(row, b'{"a":' + b"[" * 500_000)).recv(1)

    # --- Abandoned requests ------------------------------------------------------------------------------------

    def send_unfinished_requests(self) -> None:
        link = self._http2()
        for row in self._each(self._json_rows):
            self._http1(self._post(row, bytes(200_000))[: self._random.choice((20, 100_000))])
        for row in self._each(self._rows, _WATCH) * 4:
            link.call(_path(row), prefix(1_000_000) + bytes(200_000), ends=False)

    def send_calls_and_disconnect(self) -> None:
        link = self._http2()
        for row in self._each(self._rows):
            self._burst(link, row, _request(row), 100, lambda _: b"")
        time.sleep(self._random.uniform(0, 0.2))
        link.sock.close()

    # --- Responses that are read slowly or not at all ------------------------------------------------------------

    def send_reads_without_reading(self) -> None:
        link = self._http2(self._random.choice((0, 1000, 2**30)))
        self._burst(link, _RANGE, pb.RangeRequest(**_LARGE_RANGE), 20, lambda _: b"")
        self._burst(link, _RANGE, pb.RangeRequest(**_LARGE_RANGE, limit=8), 300, lambda _: b"")

    def send_json_reads_and_read_slowly(self) -> None:
        request = self._post(_RANGE, MessageToJson(pb.RangeRequest(**_LARGE_RANGE)).encode())
        for sock in [self._http1(request * 3) for _ in range(17)]:
            sock.settimeout(0.01)
            with suppress(TimeoutError):
                sock.recv(100)

    def send_watches_without_reading(self) -> None:
        link = self._http2(0)
        watch = pb.WatchRequest(create_request={"key": PREFIX, "range_end": PREFIX[:-1] + b"0", "prev_kv": True})
        self._burst(link, _WATCH, watch, 100, lambda _: b"")
        for _ in range(4):
            put = pb.PutRequest(key=LARGE_KEYS[-1], value=LARGE_VALUE)
            link.call(b"/etcdserverpb.KV/Put", frame(put.SerializeToString()))

    # --- Cancellations and floods ------------------------------------------------------------------------------

    def send_rapid_cancellations(self) -> None:
        link = self._http2()
        for row in self._each(self._rows):
            self._burst(link, row, _request(row), 400, wire.reset)

    def send_watches_and_cancel_them(self) -> None:
        link = self._http2()
        streams = self._burst(link, _WATCH, _request(_WATCH), 1200, lambda _: b"")
        time.sleep(0.3)
        link.sock.sendall(b"".join(map(wire.reset, streams)))

    def send_settings_flood(self) -> None:
        link = self._http2()
        link.sock.sendall(b"".join(link.head(_path(_RANGE))[1] for _ in range(2000)))
        pair = b"".join(wire.settings((INITIAL_WINDOW_SIZE, size)) + wire.data(1, b"\0") for size in (1, 2))
        link.sock.sendall(pair * 1300)

    def send_tiny_chunks(self) -> None:
        self._http1(self._head(_TXN.json_paths[0], b"transfer-encoding: chunked") + b"1\r\n \r\n" * 5000)
        self._http1(self._post(_RANGE, b"{}") * 300)
        key = base64.b64encode(bytes(16))
        upgrade = b"connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: " + key
        sock = self._http1(self._head(_WATCH.json_paths[0], upgrade, b"GET"))
        sock.recv(1000)
        sock.sendall(b"\x89\x80\0\0\0\0\x81\x82\0\0\0\0{}" * 2000)

    def send_new_labels(self) -> None:
        link = self._http2()
        for row in ROWS:
            version = b"%d" % self._random.getrandbits(64)
            link.call(_path(row), frame(_request(row).SerializeToString()), (b"client-api-version", version))
            link.call(b"/unknown.Service/" + version, frame(b""))
