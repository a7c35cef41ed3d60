"""Output of the `member` commands."""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.message import Message

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.output.go_json import as_struct
from dualmode.ctl.output.go_strings import quoted
from dualmode.ctl.output.reply import Fields, Id, Reply, format_bool, header_fields, line

_HEADINGS: Final = ("ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER")


def members(response: pb.MemberListResponse) -> Reply:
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

    return Reply(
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


def added(response: pb.MemberAddResponse, name: str) -> Reply:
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

    return Reply(simple, response, hex_struct=lambda: _in_hex(response))


def changed(
    response: pb.MemberRemoveResponse | pb.MemberUpdateResponse | pb.MemberPromoteResponse, member_id: int, what: str
) -> Reply:
    """Format the response to a member's removal, update or promotion."""
    preposition = "from" if what == "removed" else "in"
    return Reply(
        line(f"Member {member_id:16x} {what} {preposition} cluster {response.header.cluster_id:16x}"),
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
