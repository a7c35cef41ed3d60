"""Does: `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`."""

from __future__ import annotations

import time
from typing import Any, Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.renewals import renewal
from dualmode.client.status import CallError
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import switch
from dualmode.ctl.command_line.numbers import parse_int
from dualmode.ctl.commands.keys import lease_id
from dualmode.ctl.faults import CommandError, Exit, bad_arguments, check_count
from dualmode.ctl.output import leases as output
from dualmode.ctl.output.reply import line
from dualmode.ctl.session import BLOCKING_LINK, Session, command
from dualmode.errors import Code

#: Renewals in the life of a lease, and how soon one that has failed is tried again.
_RENEWALS: Final = 3
_RETRY_SECONDS: Final = 0.2


@command
async def grant(session: Session, words: tuple[str, ...]) -> None:
    """Makes a lease."""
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
    session.show(output.granted(response))


@command
async def revoke(session: Session, words: tuple[str, ...]) -> None:
    """Ends a lease."""
    check_count(words, 1, "lease revoke command needs 1 argument")
    wanted = lease_id(words[0], "lease ID arg")
    async with session.client() as etcd:
        try:
            response = await etcd.revoke(wanted)
        except CallError as error:
            raise CommandError(f"failed to revoke lease ({error.message})") from None
    session.show(output.revoked(response, wanted))


@command
async def time_to_live(session: Session, words: tuple[str, ...], keys: bool) -> None:
    """Says how long a lease has left."""
    check_count(words, 1, "lease timetolive command needs lease ID as argument")
    async with session.client() as etcd:
        session.show(output.time_to_live(await etcd.time_to_live(lease_id(words[0], "lease ID arg"), keys), keys))


@command
async def list_all(session: Session, words: tuple[str, ...]) -> None:
    """Lists the leases that there are."""
    async with session.client() as etcd:
        response = await etcd.call("/etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse)
    session.show(output.listed(response))


@command
async def keep_alive(session: Session, words: tuple[str, ...], once: bool) -> None:
    """Renews a lease, once or until it is gone."""
    check_count(words, 1, "lease keep-alive command needs lease ID as argument")
    wanted = lease_id(words[0], "lease ID arg")
    cluster = session.cluster(BLOCKING_LINK)
    good_until = time.monotonic() + session.options.command_timeout
    while (response := await _renewal(cluster, wanted, good_until)) is not None:
        session.show(output.kept_alive(response))
        if once:
            return
        good_until = time.monotonic() + response.TTL
        await cluster.link.pause(response.TTL / _RENEWALS)
    if once:
        raise CommandError(errors.LEASE_NOT_FOUND.message, Exit.BAD_CONNECTION)
    if session.options.form == "simple":  # no program that reads the others expects a sentence
        session.write(line(f"lease {wanted:016x} expired or revoked.")())


async def _renewal(cluster: Cluster, wanted: int, deadline: float) -> Any:
    """LeaseKeepAliveResponse of whichever member answers; None when the lease is gone, or nobody has answered in time.
    Raises CallError for what the server refuses."""
    while time.monotonic() < deadline:
        try:
            return await renewal(cluster, wanted)
        except CallError as error:
            if error.code == Code.NOT_FOUND:
                break
            if error.code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
                raise
        await cluster.link.pause(_RETRY_SECONDS)
    return None


LEASE: Final = Command(
    "lease",
    help="Leases: keys that go when nobody renews them.",
    commands=[
        Command("grant", grant, "TTL", help="Makes a lease of TTL seconds."),
        Command("revoke", revoke, "ID", help="Ends the lease ID, and removes its keys."),
        Command(
            "timetolive",
            time_to_live,
            "ID",
            help="Says how long the lease ID has left.",
            flags=[switch("keys", "Print its keys too.")],
        ),
        Command("list", list_all, help="Lists the leases that there are."),
        Command(
            "keep-alive",
            keep_alive,
            "ID",
            help="Renews the lease ID until it is interrupted.",
            flags=[switch("once", "Renew it once, and end.")],
        ),
    ],
)
