"""Does: says in the log, and as a metric, when the certificates of a server end: weeks before, while there is time."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import trio

from dualmode.runtime import log
from dualmode.runtime.lazy_imports import import_aside

#: How long before the end it is said, and how often: each day.
EXPIRY_NOTICE: Final = timedelta(days=30)
LOOK_SECONDS: Final = 24 * 3600.0

_log = log.get("edge")


class ExpiryMonitor:
    """Of one server. Files are read anew at each look: they are replaced while it runs."""

    def __init__(
        self,
        certificates: Iterable[str],
        authorities: Iterable[str],
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        """`certificates` are files with one and those that it is signed with, which all have to be good; `authorities`
        are files with some of which one is enough. Empty names are left out."""
        choices = [(file, min) for file in certificates] + [(file, max) for file in authorities]
        self._files = {file: choose for file, choose in choices if file}
        self._now = now

    def ends(self) -> dict[str, datetime]:
        """File -> when what is in it is no longer good."""
        if not self._files:
            return {}
        from dualmode.edge.tls.certificates import expiry_times  # slow to import

        found = {}
        for file, choose in self._files.items():
            try:
                days = expiry_times(Path(file).read_bytes())
            except OSError:
                continue
            if days:
                found[file] = choose(days)
        return found

    def metric(self) -> dict[tuple[str, ...], float]:
        """Unix seconds by file."""
        return {(file,): end.timestamp() for file, end in self.ends().items()}

    async def run(self) -> None:
        """Works until cancelled."""
        while self._files:
            await import_aside("dualmode.edge.tls.certificates")
            now = self._now()
            for file, end in self.ends().items():
                if end <= now:
                    _log.error(
                        f"the certificate in {file} has expired, and others refuse it: replace the file, no restart is "
                        "needed",
                        not_after=end.isoformat(),
                    )
                elif end - now < EXPIRY_NOTICE:
                    _log.warning(
                        f"the certificate in {file} expires in {(end - now).days} days: replace the file before, no "
                        "restart is needed",
                        not_after=end.isoformat(),
                    )
            await trio.sleep(LOOK_SECONDS)
