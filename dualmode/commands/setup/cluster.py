"""The running cluster, as the administrator or a monitoring machine reaches it."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from dualmode.commands.setup.comparison import Report
from dualmode.commands.setup.expected import Expected
from dualmode.commands.setup.host.members import (
    DIAGNOSIS_PATH,
    LOADED_PATH,
    PROXY_HEALTH_PATH,
    PROXY_LOADED_PATH,
    Port,
    for_each,
)
from dualmode.urls import parse_address


class RunningCluster:
    """The client ports of the members and the proxies, reached as root."""

    def __init__(self, expected: Expected, cas: bytes, pair: bytes, endpoints: Sequence[str] = ()) -> None:
        """`pair` has root's certificate and key. `endpoints` replace the hosts' addresses. Raises ValueError."""
        self._hosts, self._proxies = expected.hosts, expected.proxies
        machines = [*self._hosts, *self._proxies]
        if len(endpoints) not in (0, len(machines)):
            raise ValueError(f"--endpoints needs one address for each of {', '.join(machines)}, in that order")
        tunnels = {
            host: (url.socket_host, url.port)
            for host, url in zip(machines, map(parse_address, endpoints), strict=False)
        }
        with tempfile.TemporaryDirectory() as directory:
            ca, file = Path(directory, "ca.pem"), Path(directory, "root.pem")
            ca.write_bytes(cas)
            file.write_bytes(pair)
            self._port = Port(expected.client_port, ca, file, file, tunnels=tunnels)

    def call(self, method: str, **fields: Any) -> dict[str, Any]:
        """Call a method of the JSON API. Raises CallError."""
        return self._port.call(self._hosts, method, **fields)

    def reports(self) -> dict[str, Report]:
        """Return each host's report, the members' first. Later calls try the members that have responded first."""
        reports = for_each([*sorted(self._hosts), *sorted(self._proxies)], self._report)
        self._hosts = sorted(self._hosts, key=lambda host: not reports[host].diagnosis)
        return reports

    def _report(self, host: str) -> Report:
        if host in self._proxies:
            return self._proxy_report(host)
        diagnosis = self._port.request(host, DIAGNOSIS_PATH)
        loaded = self._port.request(host, LOADED_PATH) if diagnosis.is_ok else diagnosis
        if loaded.status not in (200, 404):
            findings = [f"{one['summary']}. {one['evidence']}" for one in diagnosis.json().get("findings", ())]
            return Report(error=" ".join(findings) or loaded.summary)
        return Report(diagnosis.json(), loaded.json())

    def _proxy_report(self, host: str) -> Report:
        loaded = self._port.request(host, PROXY_LOADED_PATH)
        if loaded.status not in (200, 404):
            return Report(error=loaded.summary)
        health = self._port.request(host, PROXY_HEALTH_PATH)
        return Report({"state": "proxy"}, loaded.json(), "" if health.is_ok else health.summary)
