"""Logging to a pipe whose reader has stalled."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys

import pytest

from dualmode.runtime import log, log_backlog
from dualmode.runtime.log_backlog import Backlog
from tests.harness.processes import free_port, is_http_ok
from tests.harness.servers import DUALMODE
from tests.harness.waiting import eventually


@pytest.fixture
def full_pipe():
    """The reading and the writing end of a pipe that is full of empty lines."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writing, b"\n" * 4096)
    os.set_blocking(writing, True)
    with open(writing, "w") as writer, open(reading) as reader:
        yield reader, writer


def lines_until(reader, text: str) -> list[str]:
    lines = [""]
    while text not in lines[-1]:
        lines.append(next(reader).strip())
    return list(filter(None, lines))


@pytest.mark.parametrize("is_blocking", [True, False])
def test_every_line_arrives_in_order_or_is_counted_at_its_place(full_pipe, is_blocking: bool) -> None:
    reader, writer = full_pipe
    os.set_blocking(writer.fileno(), is_blocking)
    backlog = Backlog(writer, "dropped {}".format, max_bytes=100)
    for number in range(1000):
        backlog.write(b"line %04d\n" % number)
    lines, expected = lines_until(reader, "line 0999"), 0
    for kind, number in map(str.split, lines):
        assert kind == "dropped" or int(number) == expected
        expected += int(number) if kind == "dropped" else 1
    assert expected == 1000
    assert 10 < len(lines) <= 22  # The thread holds up to ten lines too.


def test_a_gap_is_reported_in_the_format_of_the_log(full_pipe) -> None:
    reader, writer = full_pipe
    with contextlib.redirect_stderr(writer):
        log.configure("error", has_backlog=True)
    logger, fields = log.get("test"), dict.fromkeys("abcdefghij", "x" * 2000)
    for _ in range(250):
        logger.error("filler", **fields)
    logger.error("the end")
    lines = [json.loads(line) for line in lines_until(reader, "the end")]
    assert len(lines) < sum(line.get("dropped", 1) for line in lines) == 251


def test_an_exit_waits_for_a_stalled_reader_only_once(full_pipe) -> None:
    reader, writer = full_pipe
    backlog = Backlog(writer, str)
    backlog.write(b"last\n")
    backlog.drain(0.01)
    backlog.drain(3600)
    assert lines_until(reader, "last") == ["last"]


def test_printed_lines_keep_their_order_across_both_streams(full_pipe) -> None:
    reader, writer = full_pipe
    with contextlib.redirect_stdout(writer), contextlib.redirect_stderr(writer), log_backlog.for_standard_streams():
        for number in range(10):
            print(number, file=sys.stderr if number % 2 else sys.stdout)
        assert lines_until(reader, "9") == list("0123456789")


@pytest.mark.slow
def test_a_crash_prints_the_waiting_lines_and_a_forked_child_does_not_repeat_them(full_pipe) -> None:
    reader, writer = full_pipe
    program = """if True:
        import os, sys
        from dualmode.runtime.log_backlog import with_backlog
        stream = with_backlog(sys.stdout, str)
        for line in ("first", "second"):
            print(line, file=stream)
        print("parent" if os.fork() else "child", file=stream)
        raise MemoryError"""
    with subprocess.Popen([sys.executable, "-c", program], stdout=writer, stderr=subprocess.PIPE, text=True) as process:
        writer.close()
        lines_until(process.stderr, "MemoryError")
        assert sorted(reader.read().split()) == ["child", "first", "parent", "second"]


@pytest.mark.slow
@pytest.mark.full
def test_a_failed_member_that_logs_to_a_file_exits_although_stderr_is_not_read(full_pipe, tmp_path) -> None:
    program = "from dualmode import start; exit(start.serve('member', ['--log-outputs=log'], {}, lambda settings: 7))"
    assert (
        subprocess.run([sys.executable, "-c", program], stderr=full_pipe[1], cwd=tmp_path, timeout=30).returncode == 7
    )


@pytest.mark.slow
@pytest.mark.full
def test_a_member_a_proxy_and_a_backup_job_work_while_their_log_is_not_read(full_pipe, tmp_path) -> None:
    reader, writer = full_pipe
    port, backups = free_port(), tmp_path / "backups"
    member, peer, proxy = (f"http://127.0.0.1:{one}" for one in (free_port(), free_port(), port))
    commands = (
        f"member --listen-client-urls={member} --advertise-client-urls={member} --listen-peer-urls={peer} "
        f"--initial-advertise-peer-urls={peer}",
        f"proxy --endpoints={member} --listen-addr=127.0.0.1:{port} --data-dir=proxy",
        f"backup take {backups} --every=1s --endpoints={proxy}",
    )
    with contextlib.ExitStack() as stack:
        processes = []
        for command in commands:
            process = subprocess.Popen([*DUALMODE, *command.split()], stdout=writer, stderr=writer, cwd=tmp_path)
            stack.callback(stack.enter_context(process).kill)
            processes.append(process)
        writer.close()
        eventually(lambda: is_http_ok("127.0.0.1", port, "/health"), "the proxy serves", 60)
        eventually(lambda: len(list(backups.glob("[!.]*.db"))) >= 3, "three backups", 60)
        for process in processes:
            process.terminate()
        text = reader.read()
    assert text.count("received signal; shutting down") == 2
    assert text.count(", verified, in ") >= 2
