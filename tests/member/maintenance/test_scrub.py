"""The scrub finds damage that no request reads."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
import trio

from dualmode.member.maintenance.scrub import Scrubber
from dualmode.storage.backend import Backend
from dualmode.storage.failures import CORRUPTION_MARKER
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from tests.harness.waiting import until
from tests.member.harness import running_member


def write_store(directory: Path, prefix: bytes, value_bytes: int, suffix: str, is_damaged: bool) -> None:
    """Write 1 MB of rows, and flip a bit in the largest file with `suffix` if it `is_damaged`."""
    rng, backend = random.Random(0), Backend.open(directory, new_engine="sqlite" if suffix == "sqlite" else "rocksdb")
    batch = backend.new_batch()
    for number in range(1_000_000 // value_bytes):
        batch.put(prefix + b"%017d" % number, rng.randbytes(value_bytes))
    batch.put(rows.STATE, rows.StoreState().encode())
    backend.write(batch)
    backend.flush()
    backend.close()
    file = max(directory.glob(f"*.{suffix}"), key=lambda path: path.stat().st_size)
    content = bytearray(file.read_bytes())
    content[len(content) * 3 // 4] ^= is_damaged
    file.write_bytes(content)


@pytest.mark.parametrize(
    ("prefix", "value_bytes", "suffix"),
    [
        pytest.param(b"H", 500, "sst", marks=pytest.mark.rocksdb),
        pytest.param(b"R", 500, "sst", marks=pytest.mark.rocksdb),
        pytest.param(b"R", 20_000, "blob", marks=pytest.mark.rocksdb),
        (b"H", 500, "sqlite"),
        (b"R", 20_000, "sqlite"),
    ],
)
@pytest.mark.parametrize("is_damaged", [False, True])
async def test_a_background_scrub_detects_a_flipped_bit_in_each_kind_of_file(
    tmp_path: Path, autojump_clock: object, prefix: bytes, value_bytes: int, suffix: str, is_damaged: bool
) -> None:
    """A scrub reads the whole store, here every 60 s, and leaves a marker file if it finds corruption.

    The prefixes H and R select the two column families. 1234.0 is the fake Unix time.
    """
    write_store(tmp_path, prefix, value_bytes, suffix, is_damaged)
    backend = Backend.open(tmp_path)
    try:
        scrubber = Scrubber(Store(backend), 60.0, lambda: 1234.0)
        with trio.move_on_after(59):
            await scrubber.run()
    finally:
        backend.close()
    assert (tmp_path / CORRUPTION_MARKER).exists() is is_damaged
    assert scrubber.completed_at == (0 if is_damaged else 1234.0)


async def test_a_member_scrubs_its_store(tmp_path: Path) -> None:
    async with running_member(tmp_path, scrub_seconds=0.01) as member:
        await until(lambda: member.scrubber.completed_at > 0)
