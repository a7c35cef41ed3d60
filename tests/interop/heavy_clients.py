"""Heavy clients on one connection, directly and through each kind of proxy: `python -m tests.interop.heavy_clients`.

Every call must succeed. The command prints the failures and the peak memory of each server.
"""

from __future__ import annotations

import argparse
import base64
import json
import queue
import re
import socket
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import grpc

from dualmode.api import etcdserverpb as pb
from dualmode.http.interface import DataReceived, Fields, ResponseStarted, StreamEnded, StreamReset
from dualmode.http.native import ClientConnection
from tests.interop.servers import make_certificates, start_dualmode, start_member, start_proxy

PROXIES = {
    "proxy": (),
    "namespace": ("--namespace=team/",),
    "cache": ("--cache-bytes=10000000",),
    "read-only": ("--proxy=readonly",),
}
TIMEOUT_SECONDS = 120


def calls(count, size_bytes, is_read_only):
    """Yield the workloads as a name, a method and the requests that are sent together."""
    for name, number, size in (("small", count * size_bytes // 100_000, 10), ("large", count, size_bytes)):
        if not is_read_only:
            yield f"{name} puts", "Put", [{"key": name.encode(), "value": bytes(size)}] * number
        yield f"{name} reads", "Range", [{"key": name.encode()}] * number


def with_grpcio(server, count, size_bytes, is_read_only):
    """Return the failures of grpcio's calls and watches."""
    tls, failures = server.tls, Counter()
    files = (tls.authority, tls.client_key, tls.client_certificate)
    with grpc.secure_channel(server.target, grpc.ssl_channel_credentials(*map(Path.read_bytes, files))) as channel:
        for name, method, requests in calls(count, size_bytes, is_read_only):
            call = channel.unary_unary(f"/etcdserverpb.KV/{method}", response_deserializer=len)
            message = getattr(pb, f"{method}Request")(**requests[0]).SerializeToString()
            for future in [call.future(message, TIMEOUT_SECONDS) for _ in requests]:
                if future.exception() is not None:
                    failures[f"{name}: {future.details()}"] += 1
                elif name == "large reads" and future.result() < size_bytes:
                    failures[f"{name}: no value"] += 1
        if not is_read_only:
            _watch(channel, count, size_bytes, failures)
    return failures


def _watch(channel, count, size_bytes, failures):
    """Send one large event to `count` watches, each on its own stream."""
    done = queue.Queue()

    def requests():
        yield pb.WatchRequest(create_request={"key": b"watched"}).SerializeToString()
        done.get()

    watch = channel.stream_stream("/etcdserverpb.Watch/Watch", response_deserializer=len)
    streams = [watch(requests(), TIMEOUT_SECONDS) for _ in range(count)]
    try:
        for stream in streams:
            next(stream)
        put = pb.PutRequest(key=b"watched", value=bytes(size_bytes)).SerializeToString()
        channel.unary_unary("/etcdserverpb.KV/Put")(put, TIMEOUT_SECONDS)
        for stream in streams:
            if next(stream) < size_bytes:
                failures["watches: no event"] += 1
    except grpc.RpcError as error:
        failures[f"watches: {error.details()}"] += 1
    finally:
        for stream in streams:
            stream.cancel()
            done.put(None)


def with_json(server, count, size_bytes, is_read_only):
    """Return the failures of JSON calls over HTTP/2."""
    context, http, failures = server.tls.client_context(), ClientConnection(), Counter()
    context.set_alpn_protocols(["h2"])
    plain = socket.create_connection(("127.0.0.1", server.port), TIMEOUT_SECONDS)
    with context.wrap_socket(plain, server_hostname="127.0.0.1") as sock:
        http.start(0.0)
        for name, method, requests in calls(count, size_bytes, is_read_only):
            path = f"/v3/kv/{method.lower()}".encode()
            head = Fields(
                (b":method", b"POST"), (b":scheme", b"https"), (b":path", path), (b":authority", b"localhost")
            )
            body = json.dumps({key: base64.b64encode(value).decode() for key, value in requests[0].items()}).encode()
            unsent = unfinished = len(requests)
            while unfinished:
                while unsent and http.can_open_stream():
                    http.open_stream(head, body, True)
                    unsent -= 1
                sock.sendall(http.take_output())
                data = sock.recv(1 << 20)
                if not data:
                    return failures + Counter({f"{name}: the connection was closed": unfinished})
                for event in http.receive(data, 0.0):
                    unfinished -= isinstance(event, StreamEnded | StreamReset)
                    if isinstance(event, DataReceived):
                        http.acknowledge(event.stream_id, event.flow_bytes)
                    elif isinstance(event, StreamReset):
                        failures[f"{name}: reset with code {event.error_code}"] += 1
                    elif isinstance(event, ResponseStarted) and event.status != 200:
                        failures[f"{name}: status {event.status}"] += 1
    return failures


CLIENTS = {"grpcio": with_grpcio, "json": with_json}


def peak_mib(server):
    """Return the peak resident memory of a server's process."""
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.process.pid}/status").read_text())[1]) // 1024


def run(directory, kinds, count, size_bytes, etcd=None):
    """Yield the kind of server, the client, its failures, the time taken and the server's peak memory in MiB."""
    tls = make_certificates(directory / "certs").without_user()
    flags = ("--unsafe-no-fsync", "--quota-backend-bytes=8000000000")
    with (
        start_member((etcd,), "etcd", directory, tls, flags)
        if etcd
        else start_dualmode(directory, tls, flags) as member
    ):
        for kind in kinds:
            with ExitStack() as stack:
                server = member
                if kind != "direct":
                    proxy_flags = (*tls.client_flags(), "--proxy-dial-timeout=10000", *PROXIES[kind])
                    server = stack.enter_context(start_proxy(directory, member.url, tls, kind, proxy_flags))
                for name, client in CLIENTS.items():
                    began = time.monotonic()
                    failures = client(server, count, size_bytes, kind == "read-only")
                    yield kind, name, failures, time.monotonic() - began, peak_mib(server)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kinds", nargs="*", default=["direct", *PROXIES], help="read-only must follow another kind")
    parser.add_argument("--count", type=int, default=300, help="large calls; each 100 kB adds a small call")
    parser.add_argument("--size", type=int, default=1_000_000, help="bytes of a large value")
    parser.add_argument("--etcd", help="an etcd binary to use as the member")
    options, has_failed = parser.parse_args(), False
    with tempfile.TemporaryDirectory() as directory:
        for kind, client, failures, seconds, mib in run(
            Path(directory), options.kinds, options.count, options.size, options.etcd
        ):
            print(f"{kind:10} {client:7} {seconds:5.1f} s {mib:5} MiB  {dict(failures) or 'no failures'}", flush=True)
            has_failed |= bool(failures)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
