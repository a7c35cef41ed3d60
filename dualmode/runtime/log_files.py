"""The files among --log-outputs, which SIGHUP reopens and --enable-log-rotation rotates."""

from __future__ import annotations

import io
import os
import stat
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from dualmode.runtime import reloading
from dualmode.runtime.log_rotation import Rotation

_RETRY_SECONDS: Final = 60.0


class LogFile(io.TextIOWrapper):
    """A log file that stays open until the process exits, and that SIGHUP reopens under its name."""

    def __init__(self, path: str, log_error: Callable[..., object]) -> None:
        """Open the file, or raise OSError. Later errors go to `log_error`, as a message and its fields."""
        # Append mode lets logrotate's copytruncate work without notifying this process.
        super().__init__(open(path, "ab"), encoding="utf-8")  # noqa: SIM115
        self._log_error = log_error
        reloading.register(self)

    def reload(self) -> None:
        """Switch to the file that now has this name."""
        try:
            self._reopen()
        except OSError as error:
            self._log_error("cannot reopen the log; keeping the old file", path=self.name, error=error.strerror)

    def _reopen(self, mode: int = 0o666) -> None:
        """Replace the descriptor atomically, as threads also log. Raises OSError."""
        # Without O_NONBLOCK, opening a named pipe would wait for a reader indefinitely.
        descriptor = os.open(self.name, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, mode)
        os.set_blocking(descriptor, True)
        os.dup2(descriptor, self.fileno(), inheritable=False)
        os.close(descriptor)


class RotatingLogFile(LogFile):
    """A log file that is renamed once it is full. The workers of a proxy may share it.

    A writer first checks that its file still has the log's name. A lock on the file keeps others from renaming it
    between that check and the write, so no line goes to a file that is being compressed.
    """

    def __init__(self, path: str, log_error: Callable[..., object], rotation: Rotation) -> None:
        self._path = Path(path).resolve()  # A link to the log stays in place.
        super().__init__(str(self._path), log_error)
        self._rotation = rotation
        self._thread_lock = threading.RLock()
        self._retry_at = 0.0
        with suppress(OSError):  # Logging is not set up yet. The next rotation reports the error.
            self._prune()

    def write(self, text: str) -> int:
        """Write and flush `text`, and rotate the file if it is full. Raises OSError if the write fails."""
        with self._thread_lock, self._current_file():
            written = super().write(text)
            self.flush()
            status = os.fstat(self.fileno())
            if status.st_size >= self._rotation.max_size_bytes and time.monotonic() >= self._retry_at:
                self._rotate(stat.S_IMODE(status.st_mode))
        return written

    @contextmanager
    def _current_file(self) -> Iterator[None]:
        import fcntl  # The client also logs, and runs on Windows.

        with suppress(OSError):  # Without locks or a new file, the line still goes to the old file.
            fcntl.lockf(self, fcntl.LOCK_EX)
            while not (self._path.exists() and os.path.samestat(self._path.stat(), os.fstat(self.fileno()))):
                self._reopen(stat.S_IMODE(os.fstat(self.fileno()).st_mode))  # This releases the lock.
                fcntl.lockf(self, fcntl.LOCK_EX)
        try:
            yield
        finally:
            with suppress(OSError):
                fcntl.lockf(self, fcntl.LOCK_UN)

    def _rotate(self, mode: int) -> None:
        try:
            self._path.rename(self._rotation.rotated_path(self._path, time.time()))
            self._reopen(mode)
        except OSError as error:
            self._retry_at = time.monotonic() + _RETRY_SECONDS
            self._log_error("cannot rotate the log; make its directory writable", path=self.name, error=error.strerror)
            return
        # Compressing takes seconds. If the process exits meanwhile, the next rotation repeats the work.
        threading.Thread(target=self._clean_up, name="log rotation", daemon=True).start()

    def _prune(self) -> list[Path]:
        """Delete the rotated files that are no longer kept, and return the others. Raises OSError."""
        times = self._rotation.rotation_times(self._path, self._path.parent.iterdir())
        kept = self._rotation.kept(times.values(), time.time())
        for file, rotated_at in times.items():
            if rotated_at not in kept:
                file.unlink()
        return [file for file, rotated_at in times.items() if rotated_at in kept]

    def _clean_up(self) -> None:
        """Delete the rotated files that are no longer kept, and compress the others."""
        import fcntl

        try:
            directory = os.open(self._path.parent, os.O_RDONLY)
            try:
                with suppress(OSError):
                    fcntl.flock(directory, fcntl.LOCK_EX)  # One thread of one worker cleans up at a time.
                for file in self._prune():
                    if self._rotation.compresses and file.suffix != ".gz":
                        _compress(file)
            finally:
                os.close(directory)
        except OSError as error:
            self._log_error("cannot delete or compress a rotated log", path=error.filename, error=error.strerror)


def _compress(file: Path) -> None:
    import gzip
    import shutil

    with file.open("rb") as source, gzip.open(f"{file}.gz", "wb", compresslevel=6) as target:
        shutil.copymode(file, f"{file}.gz")
        shutil.copyfileobj(source, target)
    file.unlink()
