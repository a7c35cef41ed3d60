"""Values that are built from TLS files, and rebuilt when those change.

Certificates, CA bundles and revocation lists are replaced while the server runs. At most once per TLS_RELOAD_SECONDS, a
use of the value compares the files with those that it was built from. It compares contents rather than times, so it
notices a symlink that is switched to a file of the same age and size. If the new files cannot be loaded, for example
because they are half written, the old value stays in use and the error is reported once.
"""

from __future__ import annotations

import io
import time
from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

from dualmode.errors import StartError
from dualmode.runtime import conditions, reloading
from dualmode.runtime.conditions import Problem

#: The minimum time between checks of the files. There is no check while the value is unused.
TLS_RELOAD_SECONDS: Final = 1.0

Value = TypeVar("Value")


class ReloadedFiles(Generic[Value]):
    """The result of `load`, which is called again when the contents of `files` change."""

    def __init__(
        self, files: Sequence[str], load: Callable[[], Value], report: Callable[[str], None], can_fail: bool = True
    ) -> None:
        """Load the value now if that can fail, and otherwise on first use. Raises StartError.

        Loading the system's CAs takes a tenth of a member's start-up time, and a member without TLS never needs them.
        """
        self._files = [file for file in files if file]
        self._load = load
        self._report = report
        self._contents = self._read()
        self._value: Value | None = load() if can_fail else None
        self._checked_at = float("-inf")
        self._polled_at = time.monotonic()
        self._error = ""
        reloading.register(self)

    def current(self, now: float) -> Value:
        """Return the value to use at `now`, in monotonic seconds, reloading it if necessary."""
        self._check_if_due(now)
        if self._value is None:
            self._value = self._load()
        return self._value

    def loaded_files(self, now: float) -> dict[str, bytes]:
        """Return the contents that the value for use at `now` was built from, by file name."""
        self._check_if_due(now)
        return dict(zip(self._files, self._contents, strict=True))

    def contents_of(self, file: str) -> bytes:
        """Return the contents of one file that the value was last built from, or b"" if it is not among them."""
        return self._contents[self._files.index(file)] if file in self._files else b""

    def recent(self) -> Value:
        """Return the value like `current`, for a caller that a library invokes without the event loop's time."""
        if time.monotonic() - self._polled_at >= TLS_RELOAD_SECONDS:
            self._polled_at = time.monotonic()
            self._check()
        return self.current(self._checked_at)

    def reload(self) -> None:
        """Check the files immediately, and report an error even if it was reported before."""
        self._error = ""
        self._check()

    def _check_if_due(self, now: float) -> None:
        if now - self._checked_at >= TLS_RELOAD_SECONDS:
            self._checked_at = now
            self._check()

    def _check(self) -> None:
        try:
            contents = self._read()
            if contents == self._contents:
                self._clear_error()
                return
            self._value = self._load()
        except (StartError, OSError) as error:  # OpenSSL opens the files again, and one may be gone by then.
            if str(error) != self._error:
                self._error = str(error)
                self._report(f"TLS files changed but cannot be loaded; still using the previous ones: {error}")
            remedy = (
                "Put a matching certificate and key in place. Do not restart the member before, or it cannot start."
            )
            conditions.hold(Problem.CERTIFICATE_NOT_LOADED, str(error), remedy, " ".join(self._files))
            return
        self._contents = contents
        self._clear_error()
        self._report(f"TLS files changed and were loaded: {', '.join(self._files)}")

    def _clear_error(self) -> None:
        self._error = ""
        conditions.release(Problem.CERTIFICATE_NOT_LOADED, " ".join(self._files))

    def _read(self) -> list[bytes]:
        return [read_file(file) for file in self._files]


def read_file(file: str) -> bytes:
    """Return the contents of a TLS file. Raises StartError."""
    try:
        with io.FileIO(file) as opened:  # An idle member reads each file every second, and pathlib triples that cost.
            return opened.read()
    except OSError as error:
        raise StartError(f"{file or 'certificate file'}: {error.strerror}") from error
