"""Announce the expiry of the certificates with which a command connects. No member reports those."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from dualmode.ctl.invocation.session import Session
from dualmode.edge.tls.monitor import CertificateMonitor
from dualmode.status.catalogue import FAMILIES
from dualmode.status.prometheus_text import render

WARNING_SECONDS: Final = 3600.0


class OwnCertificates:
    """The --cert and --cacert of a session, if it uses them. They are read from disk, as for a new connection."""

    def __init__(self, session: Session) -> None:
        options = session.options
        uses_tls = any(session.url_of(one).startswith(("https:", "unixs:")) for one in session.endpoints)
        verifies = uses_tls and not options.insecure_skip_tls_verify
        self.monitor = CertificateMonitor([options.cert] if uses_tls else [], [options.cacert] if verifies else [])
        self._next_warning_at = 0.0

    def warn(self, log: Callable[[str], None]) -> None:
        """Log each file that has expired or soon will, unless they were checked within the last hour."""
        if time.monotonic() >= self._next_warning_at:
            self._next_warning_at = time.monotonic() + WARNING_SECONDS
            for text, _ in self.monitor.notices():
                log(f"warning: {text}")

    def metrics(self) -> str:
        """Return the same metrics as a member has for its certificates, in Prometheus' text format."""
        return "".join(render(FAMILIES[name], read()) for name, read in self.monitor.bindings().items())
