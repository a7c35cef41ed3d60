"""Asserts that two servers respond alike to random operations."""

from __future__ import annotations

import contextlib

import pytest

from tests.campaigns.differential.json_transport import JsonTransport
from tests.campaigns.differential.run import compare_servers
from tests.campaigns.differential.transport import GrpcTransport
from tests.harness.servers import Server

OPERATIONS = 1500
TransportClass = type[GrpcTransport] | type[JsonTransport]


def assert_no_difference(
    a: Server, b: Server, seed: int, transport: TransportClass = GrpcTransport, operations: int = OPERATIONS
) -> None:
    with contextlib.closing(transport(a.target)) as left, contextlib.closing(transport(b.target)) as right:
        report = compare_servers(left, right, seed, operations)
    if report.difference is not None:
        tail = "\n".join(line[:300] for line in list(report.history_lines())[-10:])
        command = f"python -m tests.campaigns.differential --seed {seed} --operations {operations} A_URL B_URL"
        pytest.fail(f"{report.difference}\n\nthe last operations:\n{tail}\n\nto reproduce: {command}", pytrace=False)
    assert len(report.history) >= operations
