"""Slow reads are logged and counted as in etcd."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import structlog

from dualmode.api import etcdserverpb as pb
from dualmode.member.server import MemberServer
from tests.member.harness import running_member
from tests.rpc.calling import call_unary


async def slow_read_log_lines(member: MemberServer) -> list[Any]:
    """Return the lines logged while serving a range, a read-only transaction and a single-key read."""
    everything = pb.RangeRequest(key=b"\0", range_end=b"\0", serializable=True)
    with structlog.testing.capture_logs() as logged:
        await call_unary(member.services.kv.range, everything.SerializeToString())
        txn = pb.TxnRequest(success=[pb.RequestOp(request_range=everything)])
        await call_unary(member.services.kv.txn, txn.SerializeToString())
        await call_unary(member.services.kv.range, pb.RangeRequest(key=b"a").SerializeToString())
    return [line for line in logged if line["event"] == "apply request took too long" and "prefix" in line]


async def test_slow_reads_are_logged_and_counted(tmp_path: Path) -> None:
    """The threshold is 0. The helper sends a range, a read-only Txn and a single-key read, which is not logged."""
    async with running_member(tmp_path, slow_apply_seconds=0.0) as member:
        before = member.replica.counters.slow_applies
        lines = await slow_read_log_lines(member)
        assert [line["prefix"] for line in lines] == ["read-only range ", "read-only txn "]
        assert lines[0]["request"] == r'key: "\000" range_end: "\000" serializable: true'
        assert lines[0]["expected_duration"] == "0ms"
        assert lines[0]["response"].startswith("size:")
        assert member.replica.counters.slow_applies == before + 2


@pytest.mark.parametrize("seconds", [3600.0])
async def test_fast_reads_are_not_logged(tmp_path: Path, seconds: float) -> None:
    async with running_member(tmp_path, slow_apply_seconds=seconds) as member:
        assert await slow_read_log_lines(member) == []
