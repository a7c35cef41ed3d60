"""The performance guard accepts recorded values and rejects a twofold slowdown."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from benchmarks import guard


@pytest.mark.parametrize(
    ("factor", "job_bytes", "per_byte", "requests", "code"),
    [
        (1.0, 200, 2, 2, 0),
        (1.5, 200, 2, 2, 0),
        (2.0, 200, 2, 2, 1),
        (1.0, 9000, 2, 2, 1),
        (1.0, 200, 10, 2, 1),
        (1.0, 200, 2, 3, 1),
    ],
)
def test_the_performance_guard_fails_on_a_twofold_slowdown_or_on_excess_disk_writes_or_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, factor, job_bytes, per_byte, requests, code
) -> None:
    """The guard compares CPU costs with recorded baselines. Here, one workload costs `factor` times its baseline."""
    recorded = dict.fromkeys(
        [*guard.GUARDED, *guard.CLUSTER_GUARDED, *guard.PATTERNS_GUARDED, *guard.READS_GUARDED], 3.0
    )
    monkeypatch.setattr(guard, "RECORD", tmp_path / "guard.json")
    monkeypatch.setattr(
        guard, "measured", lambda names: {name: 3.0 * (factor if name == "applied puts" else 1.0) for name in names}
    )
    monkeypatch.setattr(guard.queue_writes, "bytes_per_job", lambda queue, megabytes, jobs: job_bytes)
    monkeypatch.setattr(guard.flush_writes, "bytes_per_byte", lambda updates: per_byte)
    monkeypatch.setattr(guard.contention, "measure", lambda *_: SimpleNamespace(requests=requests))
    guard.RECORD.write_text(json.dumps(recorded))
    result = CliRunner().invoke(guard.main, [])
    assert result.exit_code == code
    assert ("SLOWER" in result.output) is (factor == 2)


@pytest.mark.full
@pytest.mark.parametrize("name", guard.GUARDED)
def test_every_measurement_runs_and_has_a_baseline(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each workload of the performance guard runs at a reduced size, and guard.json records its expected cost."""
    monkeypatch.setattr(guard, "CALLS", 20)
    monkeypatch.setattr(guard, "PUTS", 200)
    with guard.GUARDED[name]() as work:
        work()
    assert json.loads(Path(guard.__file__).with_name("guard.json").read_text())[name] > 0


def test_every_pattern_and_read_has_a_baseline() -> None:
    assert {*guard.PATTERNS_GUARDED, *guard.READS_GUARDED} <= json.loads(guard.RECORD.read_text()).keys()
