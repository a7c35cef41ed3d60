"""The real-use workloads vary their keys and mix writes into reads."""

from __future__ import annotations

import pytest

from benchmarks.real_use import READS_FOR_EACH_PUT, ROWS, Field

PUT = 1


@pytest.mark.parametrize(("name", "bar", "requests"), ROWS, ids=lambda it: it if isinstance(it, str) else "")
def test_requests_are_varied(name: str, bar: float, requests: object) -> None:
    field = Field(30_000)
    script = requests(field)  # type: ignore[operator]
    calls = [call for turn in range(2 * READS_FOR_EACH_PUT) for call in script.chain(turn % 2, turn)]
    # A queue workload repeats the request for its first job by design.
    assert len({call.body for call in calls}) > 0.8 * len(calls) or "Queue" in name
    assert all(0 < call.smallest < call.largest for call in calls)
    assert bar >= 1.5
    if script.paths[calls[0].path].endswith("Range") or name == "Txn of 50 reads":
        assert sum(call.path == PUT for call in calls) == 2
        assert field.revision == 30_002
