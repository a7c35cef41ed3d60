"""A batch ends at its budget of keys or bytes, and on a cold store also by the clock."""

import time
from contextlib import nullcontext

import pytest

from dualmode.storage.cold_reads import STEP_SECONDS
from dualmode.storage.mvcc.budget import NO_BUDGET, ApplyBudget, Meter, OverBudgetError
from dualmode.storage.mvcc.store import Store


def is_refused(meter: Meter, keys: int, size_bytes: int) -> bool:
    try:
        meter.charge(keys, size_bytes)
    except OverBudgetError:
        return True
    return False


@pytest.mark.parametrize(
    ("keys", "size_bytes", "expected"),
    [
        (9, 99, (False, False)),
        (10, 0, (False, True)),
        (0, 100, (False, True)),
        (11, 0, (True, True)),
        (0, 101, (True, True)),
    ],
)
def test_work_may_use_the_whole_budget_but_no_more_starts_then(keys, size_bytes, expected):
    meter = Meter(ApplyBudget(keys=10, size_bytes=100))
    assert (is_refused(meter, keys, size_bytes), meter.is_spent) == expected


@pytest.mark.parametrize("is_cold", [False, True])
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("budget", [ApplyBudget(), NO_BUDGET], ids=["budget", "none"])
def test_only_a_batch_with_a_budget_on_a_cold_store_runs_out_of_time(
    store: Store, monkeypatch, is_cold, is_late, budget
):
    monkeypatch.setattr(time, "perf_counter", lambda: 100.0)
    store.backend.cold_reads.is_cold = is_cold
    store.begin_batch(budget)
    monkeypatch.setattr(time, "perf_counter", lambda: 100.0 + STEP_SECONDS * (1.1 if is_late else 0.9))
    must_end = is_cold and is_late and budget is not NO_BUDGET
    assert (store.meter.is_spent, is_refused(store.meter, 1, 1)) == (must_end, must_end)
    with pytest.raises(OverBudgetError) if must_end else nullcontext():
        store.get_all([b"unread"], meter=store.meter)
