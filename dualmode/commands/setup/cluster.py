"""The running cluster, as the administrator reaches it."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

from dualmode.commands.setup.comparison import Report
from dualmode.commands.setup.deployment import Deployment, pem
from dualmode.commands.setup.host.members import DIAGNOSIS_PATH, LOADED_PATH, Port, for_each


class RunningCluster:
    """The members' client ports, reached as root."""

    def __init__(self, deployment: Deployment) -> None:
        self._hosts = deployment.settings.hosts
        own = deployment.administrator()
        assert own.pair is not None
        with tempfile.TemporaryDirectory() as directory:
            ca, file = Path(directory, "ca.pem"), Path(directory, "root.pem")
            ca.write_bytes(pem(deployment.trusted))
            file.write_bytes(pem(own.chain) + own.pair.key_pem)
            self._port = Port(deployment.settings.client_port, ca, file, file)

    def call(self, method: str, **fields: Any) -> dict[str, Any]:
        """Call a method of the JSON API. Raises CallError."""
        return self._port.call(self._hosts, method, **fields)

    def reports(self) -> dict[str, Report]:
        """Return each host's report. Later calls try the hosts that have responded first."""
        reports = for_each(self._hosts, self._report)
        self._hosts = sorted(self._hosts, key=lambda host: not reports[host].diagnosis)
        return dict(sorted(reports.items()))

    def _report(self, host: str) -> Report:
        diagnosis = self._port.request(host, DIAGNOSIS_PATH)
        loaded = self._port.request(host, LOADED_PATH) if diagnosis.is_ok else diagnosis
        if loaded.status not in (200, 404):
            findings = [f"{one['summary']}. {one['evidence']}" for one in diagnosis.json().get("findings", ())]
            return Report(error=" ".join(findings) or loaded.summary)
        return Report(diagnosis.json(), loaded.json())
