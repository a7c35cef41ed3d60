"""The health endpoints, and the interface through which they inspect a member or a proxy.

/health reports one result with its reason. The newer /livez and /readyz run named checks in the style of Kubernetes'
probes, each of which also has its own subpath.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol

from dualmode.errors import RpcError
from dualmode.runtime.frozen import frozen
from dualmode.status.prometheus_text import Labels
from dualmode.status.responses import TEXT, HttpResponse, Query, http_error

#: A check returns "" if it passes, or else the reason for the failure.
Check = Callable[[], Awaitable[str]]
Page = Callable[[Query], Awaitable[HttpResponse]]

_NO_SNIFFING: Final = (b"x-content-type-options", b"nosniff")


@frozen
class Versions:
    """The versions reported by /version. `cluster` is None until the cluster has agreed on one."""

    #: The version of the etcd API, which is normally above the cluster version.
    server: str
    cluster: str | None
    #: The cluster version, but at least 3.5.0. It does not describe the data directory's format.
    storage: str | None
    #: dualmode's own version, as opposed to the etcd version in `server`.
    own: str


class ServerFacts(Protocol):
    """A server's state. The properties are cheap to read at any time; the two read methods may wait."""

    @property
    def has_leader(self) -> bool: ...

    @property
    def is_learner(self) -> bool: ...

    @property
    def alarms(self) -> Sequence[str]:
        """The names of the active alarms of all members, such as "NOSPACE"."""

    @property
    def versions(self) -> Versions: ...

    @property
    def raft_status(self) -> Mapping[str, Any]:
        """The Raft status for /debug/vars, as JSON-compatible values."""

    async def linearizable_read(self) -> None:
        """Perform a linearizable read within the server's request timeout. Raises RpcError if it fails."""

    async def serializable_read(self) -> None:
        """Read from the local store. Raises RpcError if that fails."""


def unhealthy_reason(facts: ServerFacts, excluded_alarms: Collection[str], is_serializable: bool) -> str:
    """Return the reason for being unhealthy that is evident without a read, or "" if there is none."""
    for alarm in facts.alarms:
        if alarm not in excluded_alarms:
            return f"ALARM {alarm}"
    if not is_serializable and not facts.has_leader:
        return "RAFT NO LEADER"
    return ""


class HealthPage:
    """The /health handler, with the counts for `etcd_server_health_success` and `etcd_server_health_failures`."""

    def __init__(self, facts: ServerFacts) -> None:
        self._facts = facts
        self.successes = 0
        self.failures = 0

    async def respond(self, query: Query) -> HttpResponse:
        """Check health. `exclude=ALARM` ignores an alarm, and `serializable=true` checks only the local server."""
        is_serializable = query.get("serializable", [""])[0] == "true"
        reason = unhealthy_reason(self._facts, query.get("exclude", ()), is_serializable)
        if not reason:
            try:
                await (self._facts.serializable_read() if is_serializable else self._facts.linearizable_read())
            except RpcError as error:
                reason = f"RANGE ERROR:{error.message}"
        if reason:
            self.failures += 1
        else:
            self.successes += 1
        body = {"health": "false" if reason else "true", "reason": reason}
        return HttpResponse(503 if reason else 200, json.dumps(body, separators=(",", ":")).encode(), TEXT)


def render_checks(results: dict[str, str], is_verbose: bool) -> HttpResponse:
    """Format the results of checks, by name. Each check is listed if any failed or `is_verbose` is true."""
    lines = [f"[-]{name} failed: {reason}\n" if reason else f"[+]{name} ok\n" for name, reason in results.items()]
    if any(results.values()):
        return http_error(503, "".join(lines))
    body = "".join(lines) + "ok\n" if is_verbose else "ok\n"
    return HttpResponse(200, body.encode(), TEXT, (_NO_SNIFFING,))


class HealthChecks:
    """The liveness and readiness checks of one server, with their results for the metrics."""

    def __init__(self, facts: ServerFacts) -> None:
        self._facts = facts
        read_locally: Check = partial(_read, facts.serializable_read)
        self._checks: dict[str, dict[str, Check]] = {
            "livez": {"serializable_read": read_locally},
            "readyz": {
                "data_corruption": self._data_corruption,
                "serializable_read": read_locally,
                "linearizable_read": partial(_read, facts.linearizable_read),
                "non_learner": self._non_learner,
            },
        }
        #: By (type, name): 1 if the last check passed, else 0.
        self.last: dict[Labels, int] = {}
        #: By (type, name, "success" or "error"): the number of such results.
        self.totals: dict[Labels, int] = {}
        for kind, checks in self._checks.items():
            for name in checks:
                self.last[kind, name] = 0
                self.totals[kind, name, "success"] = self.totals[kind, name, "error"] = 0

    def pages(self) -> dict[str, Page]:
        """Return the handler of each path."""
        pages: dict[str, Page] = {}
        for kind, checks in self._checks.items():
            pages[f"/{kind}"] = partial(self._respond_all, kind)
            for name in checks:
                pages[f"/{kind}/{name}"] = partial(self._respond_one, kind, name)
        return pages

    async def _respond_all(self, kind: str, query: Query) -> HttpResponse:
        """Run all checks of `kind` except those named by `exclude` parameters. `verbose` lists the results."""
        names = [name for name in self._checks[kind] if name not in query.get("exclude", ())]
        return render_checks({name: await self._run(kind, name) for name in names}, "verbose" in query)

    async def _respond_one(self, kind: str, name: str, query: Query) -> HttpResponse:
        return render_checks({name: await self._run(kind, name)}, "verbose" in query)

    async def _run(self, kind: str, name: str) -> str:
        reason = await self._checks[kind][name]()
        self.last[kind, name] = 0 if reason else 1
        self.totals[kind, name, "error" if reason else "success"] += 1
        return reason

    async def _data_corruption(self) -> str:
        return "alarm activated: CORRUPT" if "CORRUPT" in self._facts.alarms else ""

    async def _non_learner(self) -> str:
        return "not supported for learner" if self._facts.is_learner else ""


async def _read(read: Callable[[], Awaitable[None]]) -> str:
    try:
        await read()
    except RpcError as error:
        return error.message
    return ""
