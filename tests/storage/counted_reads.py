"""A view whose reads are counted."""

from dualmode.storage.failures import FailureLatch
from dualmode.storage.view import View


class CountingSnapshot:
    """A snapshot that counts its reads and their rows."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.reads = self.read_rows = 0

    def rows(self, low: bytes, high: bytes, limit: int, limit_bytes: int) -> list[tuple[bytes, bytes]]:
        found = self._view.rows(low, high, limit, limit_bytes)
        self.reads += 1
        self.read_rows += len(found)
        return found

    def as_view(self) -> View:
        """Return a view that reads through this snapshot."""
        return View(self, self._view.directory, FailureLatch(self._view.directory, persists=False))
