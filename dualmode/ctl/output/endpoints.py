"""Output of the `endpoint` commands.

etcdctl 3.6 inserted columns between those of 3.5, which breaks scripts that select columns by position. The caller
therefore chooses which set to print.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from dualmode.api import dualmodepb
from dualmode.api import etcdserverpb as pb
from dualmode.config.durations import SECOND, format_duration
from dualmode.ctl.output.go_json import as_struct
from dualmode.ctl.output.go_strings import format_size, quoted
from dualmode.ctl.output.reply import CommandResult, Fields, format_bool, header_fields

#: Each column's heading, and whether etcdctl 3.5 has that column.
_STATUS_COLUMNS: Final = {
    "ENDPOINT": True,
    "ID": True,
    "VERSION": True,
    "STORAGE VERSION": False,
    "DB SIZE": True,
    "IN USE": False,
    "PERCENTAGE NOT IN USE": False,
    "QUOTA": False,
    "IS LEADER": True,
    "IS LEARNER": True,
    "RAFT TERM": True,
    "RAFT INDEX": True,
    "RAFT APPLIED INDEX": True,
    "ERRORS": True,
    "DOWNGRADE TARGET VERSION": False,
    "DOWNGRADE ENABLED": False,
}
_UINT64: Final = 2**64


class EndpointHealth(NamedTuple):
    """The result and duration of one endpoint's health check."""

    endpoint: str
    is_healthy: bool
    took_seconds: float
    error: str

    @property
    def took(self) -> str:
        return format_duration(round(self.took_seconds * SECOND))


def statuses(responses: Sequence[tuple[str, pb.StatusResponse]], with_new_columns: bool) -> CommandResult:
    """Format each endpoint's status. `with_new_columns` includes the columns added after etcdctl 3.5."""
    selected = [with_new_columns or is_in_3_5 for is_in_3_5 in _STATUS_COLUMNS.values()]

    def select(row: Sequence[str]) -> list[str]:
        return [cell for cell, is_selected in zip(row, selected, strict=True) if is_selected]

    rows = [select(_status_row(endpoint, status)) for endpoint, status in responses]

    def fields() -> Fields:
        return [field for entry in responses for field in _status_fields(*entry, with_new_columns)]

    return CommandResult(
        lambda: "".join(", ".join(row) + "\n" for row in rows).encode(),
        None,
        fields,
        lambda: (select(list(_STATUS_COLUMNS)), rows),
        lambda: [{"Endpoint": endpoint, "Status": as_struct(status)} for endpoint, status in responses],
    )


def _status_row(endpoint: str, status: pb.StatusResponse) -> list[str]:
    unused = 100 - status.dbSizeInUse * 100 // status.dbSize if status.dbSize else 0
    return [
        endpoint,
        f"{status.header.member_id:x}",
        status.version,
        status.storageVersion,
        format_size(status.dbSize),
        format_size(status.dbSizeInUse),
        f"{unused}%",
        format_size(status.dbSizeQuota % _UINT64),
        format_bool(status.leader == status.header.member_id),
        format_bool(status.isLearner),
        str(status.raftTerm),
        str(status.raftIndex),
        str(status.raftAppliedIndex),
        ", ".join(status.errors),
        status.downgradeInfo.targetVersion,
        format_bool(status.downgradeInfo.enabled),
    ]


def _status_fields(endpoint: str, status: pb.StatusResponse, with_new_columns: bool) -> Fields:
    added: dict[str, Fields] = {
        "Version": [("StorageVersion", quoted(status.storageVersion.encode()))],
        "DBSize": [("DBSizeInUse", status.dbSizeInUse), ("DBSizeQuota", status.dbSizeQuota)],
        "Endpoint": [
            ("DowngradeTargetVersion", quoted(status.downgradeInfo.targetVersion.encode())),
            ("DowngradeEnabled", format_bool(status.downgradeInfo.enabled)),
        ],
    }
    original = [
        ("Version", quoted(status.version.encode())),
        ("DBSize", status.dbSize),
        ("Leader", status.leader),
        ("IsLearner", format_bool(status.isLearner)),
        ("RaftIndex", status.raftIndex),
        ("RaftTerm", status.raftTerm),
        ("RaftAppliedIndex", status.raftAppliedIndex),
        ("Errors", f"[{' '.join(quoted(error.encode()) for error in status.errors)}]"),
        ("Endpoint", quoted(endpoint.encode())),
    ]
    lines = header_fields(status.header)
    for field in original:
        lines += [field, *(added.get(field[0], ()) if with_new_columns else ())]
    return [*lines, ("", "")]


def hashes(responses: Sequence[tuple[str, pb.HashKVResponse]], with_new_columns: bool) -> CommandResult:
    """Format each endpoint's hash. `with_new_columns` includes the revision, which etcdctl 3.5 omits."""
    headings = ("ENDPOINT", "HASH", "HASH REVISION")[: 2 + with_new_columns]
    rows = [
        [endpoint, str(response.hash), str(response.hash_revision)][: 2 + with_new_columns]
        for endpoint, response in responses
    ]

    def fields() -> Fields:
        lines: list[tuple[str, object]] = []
        for endpoint, response in responses:
            lines += header_fields(response.header)
            lines += [("Endpoint", quoted(endpoint.encode())), ("Hash", response.hash)]
            lines += [("HashRevision", response.hash_revision)] if with_new_columns else []
            lines.append(("", ""))
        return lines

    return CommandResult(
        lambda: "".join(", ".join(row) + "\n" for row in rows).encode(),
        None,
        fields,
        lambda: (headings, rows),
        lambda: [{"Endpoint": endpoint, "HashKV": as_struct(response)} for endpoint, response in responses],
    )


def usage(responses: Sequence[tuple[str, dualmodepb.PrefixUsageResponse]]) -> CommandResult:
    """Format each endpoint's prefix usage. A limit that is not set has an empty cell."""
    headings = ("ENDPOINT", "PREFIX", "KEYS", "MAX KEYS", "BYTES", "MAX BYTES", "IS COUNTED")
    rows = [
        [
            endpoint,
            entry.prefix.decode("utf-8", "backslashreplace"),
            str(entry.keys),
            str(entry.max_keys or ""),
            str(entry.bytes),
            str(entry.max_bytes or ""),
            format_bool(not entry.is_being_counted),
        ]
        for endpoint, response in responses
        for entry in response.prefixes
    ]
    return CommandResult(
        lambda: "".join(", ".join(row) + "\n" for row in rows).encode(),
        None,
        None,
        lambda: (headings, rows),
        lambda: [{"Endpoint": endpoint, "Usage": as_struct(response)} for endpoint, response in responses],
    )


def health(responses: Sequence[EndpointHealth]) -> CommandResult:
    """Format health check results. The simple format lists only healthy endpoints, because scripts count its lines."""

    def simple() -> bytes:
        healthy = [result for result in responses if result.is_healthy]
        message = "is healthy: successfully committed proposal: took"
        return "".join(f"{result.endpoint} {message} = {result.took}\n" for result in healthy).encode()

    def fields() -> Fields:
        lines: list[tuple[str, object]] = []
        for result in responses:
            lines += [("Endpoint", quoted(result.endpoint.encode())), ("Health", format_bool(result.is_healthy))]
            lines += [("Took", result.took), ("Error", result.error), ("", "")]
        return lines

    def struct() -> object:
        rows = [
            {"endpoint": result.endpoint, "health": result.is_healthy, "took": result.took, "error": result.error}
            for result in responses
        ]
        return [{name: value for name, value in row.items() if name != "error" or value} for row in rows]

    rows = [[result.endpoint, format_bool(result.is_healthy), result.took, result.error] for result in responses]
    return CommandResult(simple, None, fields, lambda: (("ENDPOINT", "HEALTH", "TOOK", "ERROR"), rows), struct)
