"""The audit log's destination: rotation, a reader that stalls, and write errors."""

from __future__ import annotations

import json
import os
import stat
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs

from dualmode.errors import StartError
from dualmode.rpc.audit.writer import AuditLog
from tests.harness.waiting import until


def numbers(path: Path) -> list[int]:
    return [json.loads(line)["n"] for line in path.read_text().splitlines()] if path.exists() else []


async def test_records_follow_a_rotation_and_are_written_at_shutdown(tmp_path: Path) -> None:
    path, rotated = tmp_path / "audit.log", tmp_path / "audit.log.1"
    audit = AuditLog(str(path))
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(audit.run)
            audit.write({"n": 1})
            await until(lambda: numbers(path) == [1])
            path.rename(rotated)
            audit.write({"n": 2})
            nursery.cancel_scope.cancel()
    assert (numbers(rotated), numbers(path), audit.dropped) == ([1], [2], 0)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


async def test_a_stalled_reader_loses_records_and_is_sent_their_count(tmp_path: Path, nursery: trio.Nursery) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reader = trio.lowlevel.FdStream(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK))
    audit, written = AuditLog(str(pipe), backlog_bytes=200_000), 0
    nursery.start_soon(audit.run)
    with trio.fail_after(30):
        for written in range(1, 2001):  # far more than the pipe and the backlog hold
            audit.write({"n": written, "key": "k" * 1000})
            await trio.lowlevel.checkpoint()
        assert audit.dropped > 0
        kept, reported, rest = [], 0, b""
        while len(kept) + reported < written:
            *lines, rest = (rest + await reader.receive_some()).split(b"\n")
            for record in map(json.loads, lines):
                reported += record.get("dropped", 0)
                kept += [record["n"]] if "n" in record else []
    assert (reported, kept) == (audit.dropped, sorted(set(kept)))
    await reader.aclose()


async def test_write_errors_are_counted_and_logged_once(tmp_path: Path, nursery: trio.Nursery) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    audit = AuditLog(str(pipe))
    os.close(reader)
    with capture_logs() as lines, trio.fail_after(30):
        nursery.start_soon(audit.run)
        for count in (1, 2):
            audit.write({"n": count})
            await until(lambda: audit.dropped == count)  # noqa: B023
    assert [line["event"] for line in lines] == ["cannot write the audit log; records are dropped"]


def test_an_audit_log_that_cannot_be_opened_is_a_start_error(tmp_path: Path) -> None:
    """The paths are a FIFO without a reader, which must not block the start, and a file in a missing directory."""
    os.mkfifo(tmp_path / "unread")
    for name in ("unread", "missing/audit.log"):
        with pytest.raises(StartError, match="cannot open --audit-log"):
            AuditLog(str(tmp_path / name))


async def test_records_wait_for_a_full_pipe_that_is_non_blocking(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another process can set that flag on a shared standard output. The record is larger than the pipe."""
    reading, writing = os.pipe2(os.O_NONBLOCK)
    with monkeypatch.context() as patch:
        patch.setattr(os, "dup", lambda _: writing)
        audit = AuditLog("stdout")
    nursery.start_soon(audit.run)
    audit.write({"key": "k" * 1_000_000})
    received = b""
    with trio.fail_after(30):
        async with trio.lowlevel.FdStream(reading) as reader:
            while b"\n" not in received and not audit.dropped:
                received += await reader.receive_some(1024)
    assert audit.dropped == 0
    assert len(json.loads(received)["key"]) == 1_000_000
