"""Send one request repeatedly, with h2load if it is installed and otherwise with the built-in load generator."""

from __future__ import annotations

import http.client
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final
from urllib.parse import urlsplit

from benchmarks import h2load, native_load
from benchmarks.h2load import Load
from benchmarks.http1_client import Http1Connection
from benchmarks.http2_client import Connection, Header
from benchmarks.scripts import DRAWN, Script, repeated, shuffled
from benchmarks.workloads import GRPC_PREFIX, SPAN_KEYS, VALUE, Shape, Workload, grpc_message, span_key
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import Client

#: The default load generator.
USUAL: Final = "h2load" if h2load.PROGRAM else "native"


def load(
    loader: str,
    url: str,
    workload: Workload,
    shape: Shape,
    requests: int,
    directory: Path,
    answer_bytes: int,
    headers: Sequence[Header] = (),
) -> Load:
    """Run a load with `loader`, which is "h2load" or "native". Raises `LoadFailedError` if a request fails.

    `directory` holds h2load's files, and `answer_bytes` is the result of `answer_size`.
    """
    if loader == "h2load":
        return h2load.run(url, workload, shape, requests, directory, headers)
    make = Http1Connection if workload.json_path else Connection
    return native_load.run(url, _script(workload, answer_bytes), shape, requests, headers, make)


def _script(workload: Workload, answer_bytes: int) -> Script:
    """Return the script for a workload. Puts use random existing keys, chosen in advance; others repeat one request."""
    if not workload.is_write:
        return repeated(workload.path, workload.body, answer_bytes)
    if workload.name != "Put":
        return shuffled(workload.path, [workload.body], answer_bytes)
    draw = Random(1)
    keys = [span_key(draw.randrange(SPAN_KEYS)) for _ in range(DRAWN)]
    bodies = [grpc_message(etcdserverpb.PutRequest(key=key, value=VALUE)) for key in keys]
    return shuffled(workload.path, bodies, answer_bytes)


def answer_size(url: str, client: Client, workload: Workload, headers: Sequence[Header] = ()) -> int:
    """Send the request once and return the size of its response. `client` must be connected to `url`."""
    if not workload.json_path:
        return int(client.call(workload.method, workload.request).ByteSize()) + len(GRPC_PREFIX)
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=10)
    more = {name.decode(): value.decode() for name, value in headers}
    connection.request("POST", workload.json_path, workload.body, {"content-type": "application/json", **more})
    size = len(connection.getresponse().read())
    connection.close()
    return size
