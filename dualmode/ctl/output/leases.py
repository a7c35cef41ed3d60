"""Output of the `lease` commands."""

from __future__ import annotations

from typing import Any

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.output.go_json import as_struct, in_base64
from dualmode.ctl.output.go_strings import quoted
from dualmode.ctl.output.reply import Fields, LeaseId, Reply, header_fields, line


def granted(response: pb.LeaseGrantResponse) -> Reply:
    """Format the response to `lease grant`."""
    return Reply(
        line(f"lease {response.ID:016x} granted with TTL({response.TTL}s)"),
        response.header,
        lambda: [*header_fields(response.header), ("ID", LeaseId(response.ID)), ("TTL", response.TTL)],
        struct=lambda: as_struct(response.header) | {"ID": response.ID, "TTL": response.TTL, "Error": response.error},
    )


def revoked(response: pb.LeaseRevokeResponse, lease_id: int) -> Reply:
    """Format the response to `lease revoke`."""
    return Reply(line(f"lease {lease_id:016x} revoked"), response, lambda: header_fields(response.header))


def kept_alive(response: pb.LeaseKeepAliveResponse) -> Reply:
    """Format the response to a lease renewal."""
    return Reply(
        line(f"lease {response.ID:016x} keepalived with TTL({response.TTL})"),
        response.header,
        lambda: [*header_fields(response.header), ("ID", LeaseId(response.ID)), ("TTL", response.TTL)],
        struct=lambda: as_struct(response.header) | {"ID": response.ID, "TTL": response.TTL},
    )


def time_to_live(response: pb.LeaseTimeToLiveResponse, with_keys: bool) -> Reply:
    """Format the response to `lease timetolive`."""

    def simple() -> bytes:
        name = f"lease {response.ID:016x}"
        if response.grantedTTL == 0 and response.TTL == -1:
            return f"{name} already expired\n".encode()
        text = f"{name} granted with TTL({response.grantedTTL}s), remaining({response.TTL}s)".encode()
        if with_keys:
            text += b", attached keys([" + b" ".join(response.keys) + b"])"
        return text + b"\n"

    def fields() -> Fields:
        lines = header_fields(response.header)
        lines += [("ID", LeaseId(response.ID)), ("TTL", response.TTL), ("GrantedTTL", response.grantedTTL)]
        return lines + [("Key", quoted(key)) for key in response.keys]

    def struct() -> Any:
        keys = [in_base64(key) for key in response.keys] or None
        return as_struct(response.header) | {
            "id": response.ID,
            "ttl": response.TTL,
            "granted-ttl": response.grantedTTL,
            "keys": keys,
        }

    return Reply(simple, response.header, fields, struct=struct)


def listed(response: pb.LeaseLeasesResponse) -> Reply:
    """Format the response to `lease list`."""
    ids = [lease.ID for lease in response.leases]
    return Reply(
        lambda: "".join([f"found {len(ids)} leases\n", *(f"{one:016x}\n" for one in ids)]).encode(),
        response.header,
        lambda: [*header_fields(response.header), *(("ID", LeaseId(one)) for one in ids)],
        struct=lambda: as_struct(response.header) | {"leases": [{"id": one} for one in ids]},
    )
