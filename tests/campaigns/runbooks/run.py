"""The incident campaign: the cluster of docs/recover/manual-clusters.md, a proxy, clients, and a cycle of incidents."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from itertools import cycle
from pathlib import Path

from tests.campaigns.linearizability.threads import Threads
from tests.campaigns.runbooks.clients import PASSWORD, PREFIX, USER, Clients
from tests.campaigns.runbooks.incidents import INCIDENTS, Incident
from tests.campaigns.runbooks.operator import Operator
from tests.campaigns.runbooks.page import SET_UP, blocks, member_address, moved, operators_environment, own_address
from tests.campaigns.runbooks.timeline import timeline
from tests.harness.ledger import Ledger

#: A quota that is small enough to reach.
QUOTA_BYTES = 60_000_000

_PROXY = f"""
dualmode ctl role add {USER}; dualmode ctl role grant-permission {USER} readwrite {PREFIX} --prefix
dualmode ctl user add {USER}:{PASSWORD}; dualmode ctl user grant-role {USER} {USER}
dualmode proxy --data-dir proxy.etcd --endpoints $ETCDCTL_ENDPOINTS --cacert certs/ca.pem --cert certs/proxy.pem \\
    --key certs/proxy-key.pem --listen-client-urls https://127.0.0.1:42379 --cert-file certs/server.pem \\
    --key-file certs/server-key.pem --proxy-user {USER}:{PASSWORD} --log-format json 2>proxy.log &
echo $! >proxy.pid
"""


class Campaign:
    """One run of the campaign in `directory`. Each step is reported through a callback."""

    def __init__(self, directory: Path, operator: Operator, report: Callable[[str], None]) -> None:
        self._directory = directory
        self._operator = operator
        self._report = report
        self._address = own_address()
        self._blocks = blocks()
        #: The time and description of each step, for the timeline.
        self._notes: list[tuple[str, str]] = []
        self._longest_pause_seconds = 0.0
        self.ledger = Ledger()
        self._threads = Threads()
        members = [f"https://{member_address(self._address, number)}:{number}2379" for number in (1, 2, 3)]
        self._clients = Clients(directory, members, f"https://{self._address}:42379", self.ledger, self._threads)

    def _run_commands(self, commands: str) -> str:
        return self._operator.run(moved(commands, self._address))

    def run(self, seconds: float, incidents: Iterable[Incident], clients: int = 6) -> dict[str, object]:
        """Inject incidents for `seconds` and return a summary. Raises AssertionError or StuckError."""
        until = time.monotonic() + seconds
        self._note("== the cluster is set up")
        self._run_commands(self._blocks[SET_UP].replace("--every 1h", "--every 1m") + _PROXY)
        self._clients.start(clients)
        completed = 0
        try:
            for incident in incidents:
                if time.monotonic() > until:
                    break
                self._run_incident(incident)
                completed += 1
        except Exception as error:
            self._note(f"-- the campaign failed: {error}")
            raise
        finally:
            self._threads.is_over.set()
            self._write_timeline()
        self._threads.join()
        self.ledger.check(self._clients.read_keys())
        return {
            "incidents": completed,
            "acknowledged writes, all present": self.ledger.acknowledged - self.ledger.lost,
            "writes lost by restores and quorum recoveries": self.ledger.lost,
            "failed writes": self._clients.failed,
            "longest gap between acknowledged writes, s": round(self._longest_pause_seconds, 1),
        }

    def _note(self, text: str) -> None:
        begin = "\n" if text.startswith("==") else ""
        self._notes.append((datetime.now(UTC).isoformat(), f"{begin}{text}"))
        self._report(text)

    def _run_incident(self, incident: Incident) -> None:
        self._note(f"== {incident.name}")
        began = time.monotonic()
        if incident.cause:
            self._run_commands(incident.cause)
        commands = self._blocks[incident.heading] if incident.heading else ""
        ended_at = backup_revision = 0
        if incident.ends_history:
            # The runbook's first line causes the loss. Writes acknowledged after it belong to the new history.
            cause, _, commands = commands.partition("\n")
            self._run_commands(cause + "\nsleep 1")
            ended_at = self.ledger.now()
            if "dualmode restore" in commands:
                backup_revision = max(
                    int(revision) for revision in re.findall(r"-r(\d+)\.db", " ".join(self._backups()))
                )
        self._run_commands(commands + incident.follow_up + "\nhealthy")
        read_at, keys = self.ledger.now(), self._clients.read_keys()
        if incident.ends_history:
            lost = self.ledger.check_new_history(keys, ended_at, backup_revision)
            self._note(f"-- {lost} writes were lost with the old history")
        self.ledger.check(keys, as_of=read_at)
        self._threads.check()
        pause_seconds = self._clients.take_longest_pause()
        self._longest_pause_seconds = max(self._longest_pause_seconds, pause_seconds)
        self._note(
            f"-- resolved after {time.monotonic() - began:.0f} s; longest write gap {pause_seconds:.0f} s; "
            f"all {self.ledger.acknowledged - self.ledger.lost} acknowledged writes are present"
        )

    def _backups(self) -> list[str]:
        return [path.name for path in (self._directory / "backups").iterdir()]

    def _write_timeline(self) -> None:
        logs = {path.stem: path.read_text(errors="replace") for path in self._directory.glob("*.log")}
        (self._directory / "timeline.txt").write_text(timeline(logs, self._notes))


def run_campaign(
    directory: Path, seconds: float, report: Callable[[str], None], incidents: Iterable[Incident] = ()
) -> dict[str, object]:
    """Set up a cluster, run the campaign, stop all processes, and return the summary."""
    environment = operators_environment(directory) | {"DUALMODE_QUOTA_BACKEND_BYTES": str(QUOTA_BYTES)}
    with Operator(directory, environment) as operator:
        return Campaign(directory, operator, report).run(seconds, incidents or cycle(INCIDENTS))
