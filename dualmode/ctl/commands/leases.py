"""The `lease` commands: `grant`, `revoke`, `timetolive`, `list` and `keep-alive`."""

from __future__ import annotations

import time
from typing import Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.renewals import renewal
from dualmode.client.status import CallError
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean
from dualmode.ctl.command_line.numbers import parse_int
from dualmode.ctl.commands.keys import lease_id
from dualmode.ctl.errors import CommandError, Exit, bad_arguments, check_count
from dualmode.ctl.invocation.session import BLOCKING_LINK, Session, command
from dualmode.ctl.output.go_json import as_struct, in_base64
from dualmode.ctl.output.go_strings import quoted
from dualmode.ctl.output.reply import CommandResult, Fields, LeaseId, header_fields, line
from dualmode.errors import Code

#: The number of renewals per TTL, and the delay before retrying a failed one.
_RENEWALS: Final = 3
_RETRY_SECONDS: Final = 0.2


def format_granted(response: pb.LeaseGrantResponse) -> CommandResult:
    """Format the response to `lease grant`."""
    return CommandResult(
        line(f"lease {response.ID:016x} granted with TTL({response.TTL}s)"),
        response.header,
        lambda: [*header_fields(response.header), ("ID", LeaseId(response.ID)), ("TTL", response.TTL)],
        struct=lambda: as_struct(response.header) | {"ID": response.ID, "TTL": response.TTL, "Error": response.error},
    )


def format_revoked(response: pb.LeaseRevokeResponse, lease_id: int) -> CommandResult:
    """Format the response to `lease revoke`."""
    return CommandResult(line(f"lease {lease_id:016x} revoked"), response, lambda: header_fields(response.header))


def format_kept_alive(response: pb.LeaseKeepAliveResponse) -> CommandResult:
    """Format the response to a lease renewal."""
    return CommandResult(
        line(f"lease {response.ID:016x} keepalived with TTL({response.TTL})"),
        response.header,
        lambda: [*header_fields(response.header), ("ID", LeaseId(response.ID)), ("TTL", response.TTL)],
        struct=lambda: as_struct(response.header) | {"ID": response.ID, "TTL": response.TTL},
    )


def format_time_to_live(response: pb.LeaseTimeToLiveResponse, with_keys: bool) -> CommandResult:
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

    def struct() -> object:
        keys = [in_base64(key) for key in response.keys] or None
        return as_struct(response.header) | {
            "id": response.ID,
            "ttl": response.TTL,
            "granted-ttl": response.grantedTTL,
            "keys": keys,
        }

    return CommandResult(simple, response.header, fields, struct=struct)


def format_leases(response: pb.LeaseLeasesResponse) -> CommandResult:
    """Format the response to `lease list`."""
    ids = [lease.ID for lease in response.leases]
    return CommandResult(
        lambda: "".join([f"found {len(ids)} leases\n", *(f"{lease:016x}\n" for lease in ids)]).encode(),
        response.header,
        lambda: [*header_fields(response.header), *(("ID", LeaseId(lease)) for lease in ids)],
        struct=lambda: as_struct(response.header) | {"leases": [{"id": lease} for lease in ids]},
    )


@command
async def grant(session: Session, words: tuple[str, ...]) -> None:
    """Grant a lease."""
    check_count(words, 1, "lease grant command needs TTL argument")
    try:
        ttl_seconds = parse_int(words[0])
    except ValueError as error:
        raise bad_arguments(f"bad TTL ({error})") from None
    async with session.client() as etcd:
        try:
            response = await etcd.grant(ttl_seconds)
        except CallError as error:
            raise CommandError(f"failed to grant lease ({error.message})") from None
    session.show(format_granted(response))


@command
async def revoke(session: Session, words: tuple[str, ...]) -> None:
    """Revoke a lease."""
    check_count(words, 1, "lease revoke command needs 1 argument")
    lease = lease_id(words[0], "lease ID arg")
    async with session.client() as etcd:
        try:
            response = await etcd.revoke(lease)
        except CallError as error:
            raise CommandError(f"failed to revoke lease ({error.message})") from None
    session.show(format_revoked(response, lease))


@command
async def time_to_live(session: Session, words: tuple[str, ...], keys: bool) -> None:
    """Print a lease's remaining TTL."""
    check_count(words, 1, "lease timetolive command needs lease ID as argument")
    async with session.client() as etcd:
        session.show(format_time_to_live(await etcd.time_to_live(lease_id(words[0], "lease ID arg"), keys), keys))


@command
async def list_all(session: Session, words: tuple[str, ...]) -> None:
    """List all leases."""
    async with session.client() as etcd:
        response = await etcd.call("/etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse)
    session.show(format_leases(response))


@command
async def keep_alive(session: Session, words: tuple[str, ...], once: bool) -> None:
    """Renew a lease, once or until it no longer exists."""
    check_count(words, 1, "lease keep-alive command needs lease ID as argument")
    lease = lease_id(words[0], "lease ID arg")
    cluster = session.cluster(BLOCKING_LINK)
    expires_at = time.monotonic() + session.options.command_timeout
    response = None
    while (response := await _renew(cluster, lease, expires_at, is_first=response is None)) is not None:
        session.show(format_kept_alive(response))
        if once:
            return
        expires_at = time.monotonic() + response.TTL
        await cluster.link.pause(response.TTL / _RENEWALS)
    if once:
        raise CommandError(errors.LEASE_NOT_FOUND.message, Exit.BAD_CONNECTION)
    if session.options.form == "simple":  # the other formats must stay machine-readable
        session.write(line(f"lease {lease:016x} expired or revoked.")())


async def _renew(cluster: Cluster, lease: int, deadline: float, is_first: bool) -> pb.LeaseKeepAliveResponse | None:
    """Renew a lease, retrying until `deadline`. Return None if it does not exist or no member responded in time.

    Raises CallError if the server refuses the renewal. At the first one, the lease's TTL is unknown, so an outage
    says nothing about it, and raises CommandError.
    """
    while time.monotonic() < deadline:
        try:
            response: pb.LeaseKeepAliveResponse = await renewal(cluster, lease)
            return response
        except CallError as error:
            if error.code == Code.NOT_FOUND:
                break
            if error.code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
                raise
            if is_first and time.monotonic() + _RETRY_SECONDS >= deadline:
                raise CommandError(error.message, Exit.BAD_CONNECTION) from None
        await cluster.link.pause(_RETRY_SECONDS)
    return None


LEASE: Final = Command(
    "lease",
    help="Manage leases, which delete their keys when they expire.",
    commands=[
        Command("grant", grant, "TTL", help="Create a lease that expires after TTL seconds."),
        Command("revoke", revoke, "ID", help="Revoke a lease and delete its keys."),
        Command(
            "timetolive",
            time_to_live,
            "ID",
            help="Print a lease's remaining TTL.",
            flags=[boolean("keys", "Also print the keys attached to the lease.")],
        ),
        Command("list", list_all, help="List all leases."),
        Command(
            "keep-alive",
            keep_alive,
            "ID",
            help="Keep renewing a lease until interrupted.",
            flags=[boolean("once", "Renew the lease once and exit.")],
        ),
    ],
)
