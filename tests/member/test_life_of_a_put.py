"""Walks the two lives of a Put in docs/architecture.md: real Puts call the functions named there, in that order."""

import re
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.edge.address import listen_sockets
from dualmode.edge.listener import bind_all
from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.edge.server import Server
from dualmode.http.interface import Fields, StreamEnded
from dualmode.http.native import ClientConnection
from dualmode.member.state import requests
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.routes import grpc_routes
from dualmode.rpc.method_table import MethodTable
from tests.member.cluster.group import ask, running
from tests.member.conftest import QUICK_DISK, StartMember

ROOT = Path(__file__).parents[2]
STEP = re.compile(r"^\d+\. `(dualmode/[\w/]+\.py)` `([\w.]+)`", re.MULTILINE)


IN_A_CLUSTER, ALONE = "The life of a Put in a cluster", "The path of a request"


def steps_of_the_page(heading: str) -> list[tuple[str, str]]:
    """Those below one heading."""
    page = (ROOT / "docs" / "architecture.md").read_text()
    return STEP.findall(page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0])


def check_order(steps: list[tuple[str, str]], calls: list[tuple[str, str]]) -> None:
    assert steps
    met = iter(calls)
    for number, step in enumerate(steps, 1):
        assert step in met, f"step {number}, {step[1]}, was not met after the step before it"


@contextmanager
def recorded_calls() -> Iterator[list[tuple[str, str]]]:
    """(file, function) of every call into the package, in order."""
    calls: list[tuple[str, str]] = []
    package = str(ROOT / "dualmode")

    def note(frame: FrameType, event: str, _: Any) -> None:
        code = frame.f_code
        if event == "call" and code.co_filename.startswith(package):
            calls.append((str(Path(code.co_filename).relative_to(ROOT)), code.co_qualname))

    sys.setprofile(note)
    try:
        yield calls
    finally:
        sys.setprofile(None)


class Client:
    """One HTTP/2 connection, driven step by step."""

    def __init__(self, port: int) -> None:
        self.http = ClientConnection()
        self.sock = socket.create_connection(("127.0.0.1", port))
        self.sock.setblocking(False)
        self.http.start(0.0)

    async def put(self, request: Any) -> None:
        fields = (
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":authority", b"localhost"),
            (b":path", b"/etcdserverpb.KV/Put"),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
        )
        self.http.open_stream(Fields(*fields), frame(request.SerializeToString()), end=True)
        self.sock.send(self.http.take_output())
        while True:
            await trio.lowlevel.wait_readable(self.sock)
            events = self.http.receive(self.sock.recv(65536), 0.0)
            if any(isinstance(event, StreamEnded) for event in events):
                return


@pytest.mark.plain  # compiled functions call each other unseen
async def test_the_page_names_what_happens_in_the_order_it_happens(tmp_path: Path, start_member: StartMember) -> None:
    # Calls in the sync thread would not be recorded, so the disk counts as quick here, however slow it is.
    async with start_member(tmp_path, environment=QUICK_DISK) as member, trio.open_nursery() as nursery:
        table = MethodTable(member.methods())
        builder = MuxBuilder()
        for path, route in grpc_routes(table).items():
            builder.grpc(path, route)
        [listener] = bind_all(listen_sockets(["http://127.0.0.1:0"]))
        server = Server([listener], builder.build(), ServerOptions(), member.flusher)
        await nursery.start(server.run)
        client = Client(listener.listen_socket.target.port)
        with trio.fail_after(10):
            await client.put(pb.PutRequest(key=b"warm"))  # connection set-up is not part of the page
            with recorded_calls() as calls:
                await client.put(pb.PutRequest(key=b"k", value=b"v"))
        client.sock.close()
        nursery.cancel_scope.cancel()
    steps = steps_of_the_page(ALONE)
    check_order(steps, calls)


@pytest.mark.plain
async def test_so_it_is_in_a_cluster(tmp_path: Path) -> None:
    async with running(tmp_path) as group:
        leader = await group.leader()
        put = pb.PutRequest(key=b"k", value=b"v")
        await ask(leader, requests.PUT, put)
        with recorded_calls() as calls:
            await ask(leader, requests.PUT, put)
    steps = steps_of_the_page(IN_A_CLUSTER)
    check_order(steps, calls)


def test_every_file_and_function_of_the_page_exists() -> None:
    for file, function in steps_of_the_page(IN_A_CLUSTER) + steps_of_the_page(ALONE):
        source = (ROOT / file).read_text()
        for name in function.split("."):
            assert re.search(rf"^\s*(class|def|async def) {name}\b", source, re.MULTILINE), (file, function)
