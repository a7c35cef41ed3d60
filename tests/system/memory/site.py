"""A member, a proxy and a namespaced proxy on the test's event loop, and a client that controls every window."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from unittest.mock import patch

import h2.connection
import h2.events
import trio

from dualmode import serving
from dualmode.api import etcdserverpb as pb
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.member import start as member
from dualmode.proxy import start as proxy
from dualmode.rpc.grpc.framing import frame
from dualmode.runtime.memory_budget import MemoryBudget
from tests.edge.peers import dial
from tests.proxy.settings import proxy_settings

NAMESPACE = b"team/"
TARGETS = ("member", "proxy", "namespace")
#: Only a failing test waits this long.
PATIENCE_SECONDS = 30


@dataclass
class Server:
    """A running member or proxy. Its clients put `prefix` before a key to reach the namespace."""

    address: str
    budget: MemoryBudget
    prefix: bytes

    def under(self, name):
        """Return the fields of a range over the keys that `Client.fill` has written for `name`."""
        return {"key": self.prefix + name + b"/", "range_end": self.prefix + name + b"0"}

    async def connect(self):
        return Client(await dial(self.address), self.prefix)


@asynccontextmanager
async def running_site(directory, member_mib=512, proxy_mib=512, engine="native"):
    """Provide the servers by the names in `TARGETS`."""
    started, create = [], serving.Serving.__init__

    def record(instance, *arguments, **options):
        create(instance, *arguments, **options)
        started.append(instance)

    async def start(run, settings, prefix):
        is_ready = trio.Event()
        with patch.object(serving.Serving, "__init__", record):
            nursery.start_soon(partial(run, settings, ready=is_ready.set))
            await is_ready.wait()
        [[listener]] = started[-1]._client_listeners.values()
        return Server(listener.address, started[-1].budget, prefix)

    common = ["--listen-client-urls=http://127.0.0.1:0", f"--http2-engine={engine}", "--drain-timeout=10ms"]
    flags = [*common, f"--data-dir={directory}/member", f"--memory-limit-bytes={member_mib << 20}", "--unsafe-no-fsync"]
    flags += ["--listen-peer-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0"]
    async with trio.open_nursery() as nursery:
        site = {"member": await start(member.run, load(Mode.MEMBER, flags, {}).settings(Mode.MEMBER), NAMESPACE)}
        flags = [*common, f"--endpoints=http://{site['member'].address}", f"--memory-limit-bytes={proxy_mib << 20}"]
        site["proxy"] = await start(proxy.run, proxy_settings(*flags, f"--data-dir={directory}/proxy"), NAMESPACE)
        flags += [f"--data-dir={directory}/namespace", f"--namespace={NAMESPACE.decode()}"]
        site["namespace"] = await start(proxy.run, proxy_settings(*flags), b"")
        try:
            yield site
        finally:
            nursery.cancel_scope.cancel()


class Client:
    """An HTTP/2 connection with stream windows of 64 KiB. A stream gets more credit only from `finish`."""

    def __init__(self, stream, prefix):
        self.stream, self._prefix = stream, prefix
        self._http = h2.connection.H2Connection()
        self._http.initiate_connection()
        self._http.increment_flow_control_window(1 << 30)
        #: By stream ID: the bytes received, and "ok" or what else has ended the stream.
        self.received, self.outcomes = {}, {}

    async def _flush(self):
        await self.stream.send_all(self._http.data_to_send())

    async def _read_until(self, is_done):
        await self._flush()
        while not is_done():
            data = await self.stream.receive_some(1 << 20)
            assert data, "the server closed the connection"
            for event in self._http.receive_data(data):
                if isinstance(event, h2.events.DataReceived):
                    self.received[event.stream_id] += len(event.data)
                elif isinstance(event, h2.events.StreamReset):
                    self.outcomes.setdefault(event.stream_id, repr(event.error_code))
                elif isinstance(event, h2.events.StreamEnded):
                    self.outcomes.setdefault(event.stream_id, "ok")
                elif (fields := dict(getattr(event, "headers", ()))).get(b"grpc-status", b"0") != b"0":
                    self.outcomes[event.stream_id] = fields[b"grpc-message"].decode()
            await self._flush()

    async def open(self, path, body, *fields, ends=True):
        """Send a gRPC request, or a JSON one if `path` says so. Return its stream ID."""
        stream_id, is_json = self._http.get_next_available_stream_id(), path.startswith("/v3/")
        head = [(":method", "POST"), (":scheme", "http"), (":authority", "localhost"), (":path", path), *fields]
        self._http.send_headers(stream_id, head if is_json else [*head, ("content-type", "application/grpc")])
        self.received[stream_id] = 0
        while body:
            await self._read_until(
                lambda: stream_id in self.outcomes or self._http.local_flow_control_window(stream_id) > 0
            )
            if stream_id in self.outcomes:
                break
            size = min(self._http.local_flow_control_window(stream_id), 16_384)
            self._http.send_data(stream_id, body[:size], end_stream=ends and len(body) <= size)
            body = body[size:]
        await self._flush()
        return stream_id

    async def start(self, method, request, ends=True):
        """Start a call such as "KV/Range", and wait for the first bytes of its response. Return its stream ID."""
        stream_id = await self.open(f"/etcdserverpb.{method}", frame(request.SerializeToString()), ends=ends)
        await self.first_bytes(stream_id)
        return stream_id

    async def first_bytes(self, stream_id):
        await self._read_until(lambda: self.received[stream_id] or stream_id in self.outcomes)

    async def finish(self, stream_id):
        """Read a response completely, and return its outcome."""
        if stream_id not in self.outcomes:
            self._http.increment_flow_control_window(1 << 29, stream_id)
        await self._read_until(lambda: stream_id in self.outcomes)
        return self.outcomes[stream_id]

    async def finish_together(self, stream_ids):
        """Read several responses in whichever order they arrive, and return their outcomes."""
        for stream_id in set(stream_ids) - self.outcomes.keys():
            self._http.increment_flow_control_window(1 << 29, stream_id)
        await self._read_until(lambda: self.outcomes.keys() >= set(stream_ids))
        return [self.outcomes[stream_id] for stream_id in stream_ids]

    async def cancel(self, stream_id):
        if stream_id not in self.outcomes:
            self._http.reset_stream(stream_id, 8)
            await self._flush()

    async def call(self, method, request):
        return await self.finish(await self.start(method, request))

    async def fill(self, name, count, size_bytes):
        for number in range(count):
            request = pb.PutRequest(key=b"%b%b/%03d" % (self._prefix, name, number), value=bytes(size_bytes))
            assert await self.call("KV/Put", request) == "ok"
