"""The cost of a continuous backup, with encryption, that follows 2,000 writes of 1 KiB per second to one member."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import click
import psutil
import pyrage

import dualmode
from dualmode.backups.locations.directory import Directory
from dualmode.backups.restoring.past import Past
from dualmode.embed.member import wait_until

_KEYS = 10_000
_WRITES_PER_SECOND = 2000
#: The number of requests in flight. Each is one revision.
_BURST_WRITES = 100


def _cpu_seconds(pid: int) -> float:
    return sum(psutil.Process(pid).cpu_times()[:2])


def _peak_megabytes(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s*([0-9]+)", Path(f"/proc/{pid}/status").read_text())[0]) * 1024 / 1e6


async def _write(url: str, writes: int) -> float:
    """Make `writes` at the target rate, or as fast as the machine allows, and return the rate."""
    value, started = os.urandom(1024), time.monotonic()
    async with dualmode.AsyncClient(url, timeout=60) as etcd:
        for first in range(0, writes, _BURST_WRITES):
            await asyncio.sleep(max(0.0, started + first / _WRITES_PER_SECOND - time.monotonic()))
            await asyncio.gather(*(etcd.put(f"key/{at % _KEYS}", value) for at in range(first, first + _BURST_WRITES)))
    return writes / (time.monotonic() - started)


def _stored_revision(directory: Path) -> int:
    return max((chain.reach for chain in Past(Directory(directory), None).chains if chain.until), default=0)


def _without_job(writes: int) -> None:
    with dualmode.Member() as member:
        before = _cpu_seconds(member.pid)
        rate = asyncio.run(_write(member.url, writes))
        member_seconds = _cpu_seconds(member.pid) - before
    print(f"without the job: {rate:.0f} writes/s, member {member_seconds / writes * 1e6:.0f} CPU us per write")


def _with_job(writes: int, directory: Path) -> None:
    command = [sys.executable, "-m", "dualmode", "backup", "take", str(directory), "--continuous"]
    command += ["--encrypt-for", str(pyrage.x25519.Identity.generate().to_public())]
    with dualmode.Member() as member, subprocess.Popen([*command, "--endpoints", member.url]) as job:
        try:
            wait_until(lambda: _stored_revision(directory) > 0, 120, "the job follows")
            member_before, job_before = _cpu_seconds(member.pid), _cpu_seconds(job.pid)
            rate, ended = asyncio.run(_write(member.url, writes)), time.monotonic()
            member_seconds = _cpu_seconds(member.pid) - member_before
            while _stored_revision(directory) <= writes and time.monotonic() < ended + 120:
                time.sleep(0.2)
            lag_seconds, job_seconds = time.monotonic() - ended, _cpu_seconds(job.pid) - job_before
            peak_megabytes = _peak_megabytes(job.pid)
        finally:
            job.kill()
    print(
        f"with the job: {rate:.0f} writes/s, member {member_seconds / writes * 1e6:.0f} CPU us per write, "
        f"job {job_seconds / writes * 1e6:.0f} CPU us per write and {peak_megabytes:.0f} MB at its peak; "
        f"{_stored_revision(directory) - 1} of {writes} writes stored {lag_seconds:.1f} s after the last"
    )


@click.command()
@click.option("--seconds", type=click.IntRange(1), default=30, help="Duration of each load.")
def main(seconds: int) -> None:
    """Measure the cost of writes without a continuous backup, and then with one."""
    _without_job(seconds * _WRITES_PER_SECOND)
    with tempfile.TemporaryDirectory() as directory:
        _with_job(seconds * _WRITES_PER_SECOND, Path(directory))
