"""Starts etcd's gRPC proxy with a namespace."""

from __future__ import annotations

from pathlib import Path

import grpc

from tests.harness.grpc_client import Client
from tests.harness.processes import ServerProcess, free_port
from tests.harness.servers import ETCD, Server

NAMESPACE = "team/"


def start_etcd_proxy(directory: Path, member: Server) -> Server:
    """Start `etcd grpc-proxy`."""
    port = free_port()
    data_directory = directory / "etcd-proxy"
    command = [str(ETCD), "grpc-proxy", "start", f"--endpoints={member.target}", f"--namespace={NAMESPACE}"]
    command += [f"--listen-addr=127.0.0.1:{port}", f"--data-dir={data_directory}"]

    def is_ready() -> bool:
        with Client(f"127.0.0.1:{port}") as client:
            try:
                return client.Range(key=b"x") is not None
            except grpc.RpcError:
                return False

    process = ServerProcess("etcd-proxy", command, directory, is_ready)
    server = Server("etcd-proxy", f"http://127.0.0.1:{port}", data_directory, process, None)
    server.start()
    return server
