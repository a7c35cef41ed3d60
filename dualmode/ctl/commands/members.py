"""The `member` commands (`add`, `remove`, `update`, `promote`, `list`) and `move-leader`."""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.message import Message

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, boolean, text
from dualmode.ctl.command_line.numbers import parse_uint
from dualmode.ctl.errors import CommandError, bad_arguments, check_count
from dualmode.ctl.invocation.session import Session, command
from dualmode.ctl.output.go_json import as_struct
from dualmode.ctl.output.go_strings import quoted
from dualmode.ctl.output.reply import CommandResult, Fields, Id, format_bool, header_fields, line
from dualmode.urls import parse_url

_HEADINGS: Final = ("ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER")

_CLUSTER: Final = "/etcdserverpb.Cluster/"


def format_members(response: pb.MemberListResponse) -> CommandResult:
    """Format the member list."""
    rows = [_member_row(member) for member in response.members]

    def fields() -> Fields:
        lines = header_fields(response.header)
        for member in response.members:
            lines += [("ID", Id(member.ID)), ("Name", quoted(member.name.encode()))]
            lines += [("PeerURL", quoted(url.encode())) for url in member.peerURLs]
            lines += [("ClientURL", quoted(url.encode())) for url in member.clientURLs]
            lines += [("IsLearner", format_bool(member.isLearner)), ("", "")]
        return lines

    return CommandResult(
        lambda: "".join(", ".join(row) + "\n" for row in rows).encode(),
        response,
        fields,
        lambda: (_HEADINGS, rows),
        hex_struct=lambda: _in_hex(response),
    )


def _member_row(member: pb.Member) -> list[str]:
    status = "started" if member.name else "unstarted"
    urls = (",".join(member.peerURLs), ",".join(member.clientURLs))
    return [f"{member.ID:x}", status, member.name, *urls, format_bool(member.isLearner)]


def format_added(response: pb.MemberAddResponse, name: str) -> CommandResult:
    """Format the response to `member add`, with the variables to start the new member with."""
    new = response.member

    def simple() -> bytes:
        cluster = ",".join(
            f"{name if member.ID == new.ID else member.name}={url}"
            for member in response.members
            for url in member.peerURLs
        )
        return (
            f"Member {new.ID:16x} added to cluster {response.header.cluster_id:16x}\n\n"
            f'ETCD_NAME="{name}"\nETCD_INITIAL_CLUSTER="{cluster}"\n'
            f'ETCD_INITIAL_ADVERTISE_PEER_URLS="{",".join(new.peerURLs)}"\nETCD_INITIAL_CLUSTER_STATE="existing"\n'
        ).encode()

    return CommandResult(simple, response, hex_struct=lambda: _in_hex(response))


def format_changed(
    response: pb.MemberRemoveResponse | pb.MemberUpdateResponse | pb.MemberPromoteResponse, member_id: int, outcome: str
) -> CommandResult:
    """Format the response to a member's removal, update or promotion."""
    preposition = "from" if outcome == "removed" else "in"
    return CommandResult(
        line(f"Member {member_id:16x} {outcome} {preposition} cluster {response.header.cluster_id:16x}"),
        response,
        hex_struct=lambda: _in_hex(response),
    )


def _in_hex(response: Message) -> dict[str, Any]:
    """Return the response's JSON structure with IDs in hexadecimal."""
    struct = as_struct(response)
    for name in ("cluster_id", "member_id"):
        struct["header"][name] = f"{struct['header'].get(name, 0):x}"
    for member in (*struct.get("members", ()), *([struct["member"]] if "member" in struct else [])):
        member["ID"] = f"{member['ID']:x}"
    return struct


def _urls() -> Flag:
    return text("peer-urls", "Comma-separated URLs at which other members reach this member.")


def _member_id(words: tuple[str, ...]) -> int:
    check_count(words, 1, "member ID is not provided")
    try:
        return parse_uint(words[0], 16)
    except ValueError as error:
        raise bad_arguments(f"bad member ID arg ({error}), expecting ID in Hex") from None


def _parse_peer_urls(peer_urls: str) -> list[str]:
    """Split and validate peer URLs here, because the server's error would not say what is wrong with them."""
    if not peer_urls:
        raise bad_arguments("member peer urls not provided")
    urls = peer_urls.split(",")
    for url in urls:
        try:
            parse_url(url)
        except ValueError as error:
            raise CommandError(str(error)) from None
    return urls


@command
async def add(session: Session, words: tuple[str, ...], peer_urls: str, learner: bool) -> None:
    """Add a member and print the settings to start it with."""
    if not words:
        raise bad_arguments("member name not provided")
    if len(words) > 1:
        hints = [f", did you mean --peer-urls={word}" for word in words if word.startswith("http")]
        raise bad_arguments("too many arguments" + "".join(hints))
    request = pb.MemberAddRequest(peerURLs=_parse_peer_urls(peer_urls), isLearner=learner)
    async with session.client() as etcd:
        response = await etcd.call(f"{_CLUSTER}MemberAdd", request, pb.MemberAddResponse)
    session.show(format_added(response, words[0]))


@command
async def remove(session: Session, words: tuple[str, ...]) -> None:
    """Remove a member."""
    await _change(session, "Remove", pb.MemberRemoveRequest(ID=_member_id(words)), "removed")


@command
async def update(session: Session, words: tuple[str, ...], peer_urls: str) -> None:
    """Change a member's peer URLs."""
    request = pb.MemberUpdateRequest(ID=_member_id(words), peerURLs=_parse_peer_urls(peer_urls))
    await _change(session, "Update", request, "updated")


@command
async def promote(session: Session, words: tuple[str, ...]) -> None:
    """Promote a learner to a voter."""
    await _change(session, "Promote", pb.MemberPromoteRequest(ID=_member_id(words)), "promoted")


async def _change(
    session: Session,
    operation: str,
    request: pb.MemberRemoveRequest | pb.MemberUpdateRequest | pb.MemberPromoteRequest,
    outcome: str,
) -> None:
    async with session.client() as etcd:
        response = await etcd.call(f"{_CLUSTER}Member{operation}", request, getattr(pb, f"Member{operation}Response"))
    session.show(format_changed(response, request.ID, outcome))


@command
async def list_all(session: Session, words: tuple[str, ...], consistency: str) -> None:
    """List the members."""
    async with session.client() as etcd:
        session.show(format_members(await etcd.members(linearizable=consistency != "s")))


@command
async def move_leader(session: Session, words: tuple[str, ...]) -> None:
    """Transfer leadership to a member. The current leader must be among the endpoints."""
    check_count(words, 1, "move-leader command needs 1 argument")
    try:
        target = parse_uint(words[0], 16)
    except ValueError as error:
        raise bad_arguments(str(error)) from None
    for endpoint in session.endpoints:
        async with session.client(endpoint) as etcd:
            status = await etcd.status()
            if status.leader != status.header.member_id:
                continue
            request = pb.MoveLeaderRequest(targetID=target)
            await etcd.call("/etcdserverpb.Maintenance/MoveLeader", request, pb.MoveLeaderResponse)
        session.write(line(f"Leadership transferred from {status.leader:x} to {target:x}")())
        return
    raise bad_arguments(f"no leader endpoint given at {' '.join(session.endpoints)}")


MEMBER: Final = Command(
    "member",
    help="Manage the cluster's members.",
    commands=[
        Command(
            "add",
            add,
            "NAME",
            flags=[_urls(), boolean("learner", "Add the member as a non-voting learner.")],
            help="Add a member and print the settings to start it with.",
        ),
        Command("remove", remove, "ID", help="Remove a member from the cluster."),
        Command("update", update, "ID", flags=[_urls()], help="Change a member's peer URLs."),
        Command("promote", promote, "ID", help="Promote a learner to a voting member."),
        Command(
            "list",
            list_all,
            flags=[
                text("consistency", "Read consistency: l (linearizable) or s (serializable, possibly stale).", "l"),
            ],
            help="List the members.",
        ),
    ],
)

MOVE_LEADER: Final = Command("move-leader", move_leader, "ID", help="Transfer leadership to a member.")
