"""When --force-new-cluster takes effect on a data directory."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.errors import CorruptionError
from dualmode.member.startup.opening import Opened, open_data
from dualmode.peer.client import PeerClient
from dualmode.raft import Entry
from tests.member.harness import BOOTSTRAP

FORCE = "--force-new-cluster"


async def start(data_dir: Path, *flags: str) -> Opened:
    settings = load("member", [f"--data-dir={data_dir}", "--wal-segment-bytes=1", *flags], {}).settings(Mode.MEMBER)
    return await open_data(settings, PeerClient(None), BOOTSTRAP)


def lose_log_end(opened: Opened, data_dir: Path) -> None:
    wal = opened.member.wal
    wal.append([Entry(term=9, index=wal.last_index + 1, data=b"acknowledged")])
    wal.sync()
    opened.member.close()
    (segment,) = (data_dir / "member" / "wal").glob("*.wal")
    os.truncate(segment, segment.read_bytes().index(b"acknowledged"))


@pytest.mark.slow
async def test_a_failed_start_without_the_force_flag_lets_it_take_effect_again(tmp_path: Path) -> None:
    """A member whose log has lost its end can start only with the flag."""
    (await start(tmp_path)).member.close()
    lose_log_end(await start(tmp_path, FORCE), tmp_path)
    for flags in ([FORCE], []):
        with pytest.raises(CorruptionError):
            await start(tmp_path, *flags)
    opened = await start(tmp_path, FORCE)
    opened.member.close()
    assert opened.is_forced
