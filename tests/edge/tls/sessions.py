"""Helpers that connect two TLS sessions in memory."""

from __future__ import annotations

from dualmode.edge.tls.session import TlsSession


def exchange(client: TlsSession, server: TlsSession, chunk_bytes: int = 1 << 20) -> tuple[bytes, bytes]:
    """Transfer bytes both ways in chunks of `chunk_bytes` until both ends are idle, and return what each received."""
    received = {id(client): b"", id(server): b""}
    while True:
        has_data = False
        for sender, receiver in ((client, server), (server, client)):
            data = sender.take_output()
            for at in range(0, len(data), chunk_bytes):
                has_data = True
                received[id(receiver)] += receiver.receive(data[at : at + chunk_bytes])
        if not has_data:
            return received[id(client)], received[id(server)]
