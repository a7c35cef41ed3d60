"""Parsing of grpc-timeout, and expiry of waiting calls."""

import pytest

from dualmode import errors
from dualmode.rpc.timeouts import Deadlines, error_when_late, parse_timeout


@pytest.mark.parametrize(
    ("value", "seconds"),
    [(b"2H", 7200), (b"3M", 180), (b"5S", 5), (b"250m", 0.25), (b"1u", 1e-6), (b"99999999n", 0.099999999), (b"0S", 0)],
)
def test_a_valid_timeout_is_parsed(value: bytes, seconds: float) -> None:
    assert parse_timeout(value) == pytest.approx(seconds)


@pytest.mark.parametrize("value", [b"", b"S", b"5", b"5s", b"-1S", b"1.5S", b"123456789S", b" 5S", "٣S".encode()])
def test_an_invalid_timeout_is_refused(value: bytes) -> None:
    with pytest.raises(ValueError, match="digits"):
        parse_timeout(value)


class FakeCall:
    deadline_seconds = 0.0
    is_over = False

    def expire(self) -> None:
        assert not self.is_over
        self.is_over = True


def test_a_pending_call_expires_after_its_deadline_and_never_before() -> None:
    """`park(call, timeout)` tracks a call. Its timeout runs from the next `tick(now)`, which also expires calls."""
    deadlines = Deadlines()
    deadlines.tick(100.0)
    call, other = FakeCall(), FakeCall()
    deadlines.park(call, 1.0)
    deadlines.park(other, 3.0)
    for now in (100.5, 101.0, 101.4):  # it may have arrived as late as 100.5
        deadlines.tick(now)
        assert not call.is_over
    deadlines.tick(101.5)
    assert call.is_over
    assert not other.is_over
    assert len(deadlines) == 1


def test_a_call_gets_its_full_timeout_however_late_the_first_tick() -> None:
    """`park(call, timeout)` tracks a call. Its timeout runs from the next `tick(now)`, not the previous one."""
    deadlines, call = Deadlines(), FakeCall()
    deadlines.tick(100.0)
    deadlines.park(call, 0.2)  # at 107.9, while the loop was blocked
    deadlines.tick(108.0)
    assert not call.is_over
    deadlines.tick(108.1)
    assert not call.is_over
    deadlines.tick(108.3)
    assert call.is_over


def test_a_replacement_call_inherits_the_remaining_time() -> None:
    """The 1 s timeout starts at the first tick, at 5000 s. `replace` moves it from `call` to `other`."""
    deadlines, call, other = Deadlines(), FakeCall(), FakeCall()
    deadlines.park(call, 1.0)
    deadlines.tick(5000.0)
    deadlines.replace(call, other)
    deadlines.tick(5001.0)
    assert (call.is_over, other.is_over) == (False, True)


def test_a_forgotten_call_does_not_expire() -> None:
    """`park(call, timeout)` starts tracking a call's timeout, and `forget` stops it, even if called twice."""
    deadlines, call = Deadlines(), FakeCall()
    deadlines.park(call, 0.5)
    deadlines.forget(call)
    deadlines.forget(call)
    for now in (1e9, 2e9):
        deadlines.tick(now)
    assert not call.is_over


def test_only_reads_time_out_with_a_code_that_clients_retry() -> None:
    """etcd's client retries DEADLINE_EXCEEDED, which could apply a write twice. Unknown methods count as writes."""
    assert error_when_late(b"/etcdserverpb.KV/Range") == errors.DEADLINE_EXCEEDED
    for writing in (b"/etcdserverpb.KV/Put", b"/etcdserverpb.KV/Txn", b"/of.a.later.release/Method"):
        assert error_when_late(writing) == errors.TIMEOUT
