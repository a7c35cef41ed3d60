"""What a scheduled job reports about itself: whether its backups succeed, and how far its changes are behind."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, NamedTuple

from dualmode.backups.recording.full_backup import BackupResult
from dualmode.backups.recording.metrics import changes_text, run_text

#: A lag that exceeds the interval between uploads by the first is logged. By the second, the job is not ready.
_LOGGED_LAG_SECONDS: Final = 5.0
_LASTING_LAG_SECONDS: Final = 60.0
_WARNING_SECONDS: Final = 60.0
_PROGRESS_SECONDS: Final = 60.0

#: Prints one line, and raises nothing.
Log = Callable[[str], None]


class Warnings:
    """A printer of at most one warning per minute."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._next_at = 0.0

    def warn(self, text: str) -> bool:
        """Log `text`, unless the last warning is too recent. Return whether it was logged."""
        if time.monotonic() < self._next_at:
            return False
        self._next_at = time.monotonic() + _WARNING_SECONDS
        self._log(text)
        return True


class RunProgress:
    """A progress callback for the log of a job. It prints one sentence per minute, and none for a shorter run."""

    def __init__(self, log: Log, clock: Callable[[], float] = time.monotonic) -> None:
        self._log = log
        self._clock = clock
        self._began_at = self._logged_at = clock()

    def begin(self) -> None:
        """Note the start of a run."""
        self._began_at = self._logged_at = self._clock()

    def __call__(self, stage: str, count: int) -> None:
        if (now := self._clock()) - self._logged_at >= _PROGRESS_SECONDS:
            self._logged_at = now
            self._log(f"the backup is still running after {now - self._began_at:.0f} s ({stage}: {count})")


class Lag(NamedTuple):
    """How far a continuous backup is behind. `str()` describes it."""

    #: Every write that is older than this is stored.
    seconds: float
    #: The interval between uploads, which accounts for that much of the lag.
    interval_seconds: float
    cause: str
    #: False while no changes are known to be stored. `seconds` is then only the time since the job started.
    is_known: bool = True

    def exceeds_interval_by(self, margin_seconds: float) -> bool:
        return self.seconds > self.interval_seconds + margin_seconds

    def __str__(self) -> str:
        least = "" if self.is_known else "at least "
        return f"the continuous backup is {least}{self.seconds:.0f} s behind: {self.cause}"


class JobStatus:
    """The state of a job that takes a backup every `every_seconds`. Any thread may read it.

    It measures results rather than counting errors, so a call that hangs is reported too.
    """

    def __init__(
        self,
        every_seconds: float,
        log: Log,
        lag: Callable[[], Lag] | None = None,
        more_metrics: Callable[[], str] = str,
    ) -> None:
        self._more_metrics = more_metrics
        self._every_seconds = every_seconds
        self._log = log
        self._lag = lag
        self._run_problem = "the first backup has not been stored yet"
        self._run_ended_at = time.monotonic()
        self._run_metrics = ""
        self._lag_warnings = Warnings(log)
        self._has_logged_lag = False

    def note_run(self, taken: BackupResult | None, problem: str) -> None:
        """Record the result of a run, which stored nothing if `taken` is None."""
        self._run_metrics = run_text(self._run_metrics, taken, time.time())
        self._run_ended_at = time.monotonic()
        self._run_problem = problem

    def problem(self) -> str:
        """Return one line about why the job is not ready, or "" if it is."""
        problems = [self._run_problem]
        silent_seconds = time.monotonic() - self._run_ended_at
        if silent_seconds > 2 * self._every_seconds + _LASTING_LAG_SECONDS:
            problems.append(f"no backup has finished for {silent_seconds:.0f} s")
        if self._lag and (lag := self._lag()).exceeds_interval_by(_LASTING_LAG_SECONDS):
            problems.append(str(lag))
        return "; ".join(filter(None, problems)).replace("\n", " ")

    def metrics(self) -> str:
        """Return the metrics in Prometheus' text format."""
        changes = ""
        if self._lag:
            lag = self._lag()
            changes = changes_text(round(time.time() - lag.seconds, 3) if lag.is_known else None)
        return self._run_metrics + changes + self._more_metrics()

    def log_lag(self) -> None:
        """Log a lag once per minute, and its end. Call this regularly, from one thread."""
        if self._lag is None:
            return
        lag = self._lag()
        if lag.exceeds_interval_by(_LOGGED_LAG_SECONDS):
            self._has_logged_lag |= self._lag_warnings.warn(str(lag))
        elif self._has_logged_lag:
            self._has_logged_lag = False
            self._log("the continuous backup has caught up")
