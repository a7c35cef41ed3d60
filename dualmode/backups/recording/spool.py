"""A bounded queue of segments, and the thread that stores them in order.

If an upload is slow, the next one carries the writes that arrived meanwhile, up to 8 MiB or a minute of them. The
writes of about two uploads can therefore be lost.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import Final

from dualmode.backups.catalogue import write_once
from dualmode.backups.format.names import Coverage
from dualmode.backups.format.segments import Segment
from dualmode.backups.locations.interface import Location
from dualmode.runtime.backoff import Backoff

#: Beyond this, the job stops reading, and the cluster's own history holds the changes until it is compacted.
_MAX_BYTES: Final = 32 << 20
_MAX_SEGMENTS: Final = 10_000
_MAX_FAILED_MARKERS: Final = 100
_RETRY_SECONDS: Final = (0.5, 5.0)


class Spool:
    """The segments and markers that have not been stored yet.

    A failed segment is retried until `close`, and everything after it waits. A marker only allows pruning, so nothing
    waits for one that failed: it is retried whenever a segment leaves the queue empty.
    """

    def __init__(
        self, location: Location, on_stored: Callable[[Segment], None], on_failure: Callable[[Exception], None]
    ) -> None:
        self._location = location
        self._on_stored = on_stored
        self._on_failure = on_failure
        self._waiting: deque[tuple[Segment | Coverage, bytes]] = deque()
        self._waiting_bytes = 0
        self._failed_markers: deque[Coverage] = deque(maxlen=_MAX_FAILED_MARKERS)
        self._changed = threading.Condition()
        self._is_closed = False
        #: Why the first waiting segment has not been stored, if an attempt has failed.
        self.error: Exception | None = None
        # A daemon, because an upload cannot be interrupted.
        threading.Thread(target=self._run, name="uploads", daemon=True).start()

    @property
    def is_full(self) -> bool:
        return self._waiting_bytes >= _MAX_BYTES or len(self._waiting) >= _MAX_SEGMENTS

    @property
    def is_empty(self) -> bool:
        return not self._waiting

    def add(self, file: Segment | Coverage, data: bytes = b"") -> None:
        """Queue a segment or a marker, even if the spool is full."""
        with self._changed:
            self._waiting.append((file, data))
            self._waiting_bytes += len(data)
            self._changed.notify_all()

    def drain(self, timeout_seconds: float) -> bool:
        """Wait for the remaining uploads, and return whether every segment was stored in time."""
        with self._changed:
            return self._changed.wait_for(lambda: self.is_empty, timeout_seconds)

    def close(self) -> None:
        """Stop the thread after its current upload."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def _run(self) -> None:
        backoff = Backoff(*_RETRY_SECONDS)
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting or self._is_closed)
                if self._is_closed:
                    return
                file, data = self._waiting[0]
            try:
                self._store(file, data)
            except Exception as error:  # The job must outlive any failure of one upload.
                self._on_failure(error)
                if isinstance(file, Segment):
                    self.error = error
                    with self._changed:
                        self._changed.wait_for(lambda: self._is_closed, backoff.next_delay_seconds())
                    continue
                self._failed_markers.append(file)
            self.error = None
            backoff.reset()
            with self._changed:
                self._waiting_bytes -= len(self._waiting.popleft()[1])
                if isinstance(file, Segment) and self._failed_markers and not self._waiting:
                    self._waiting.append((self._failed_markers.popleft(), b""))
                self._changed.notify_all()

    def _store(self, file: Segment | Coverage, data: bytes) -> None:
        if isinstance(file, Coverage):
            write_once(self._location, file.file_name)
        else:
            write_once(self._location, file.path, data)
            self._on_stored(file)
