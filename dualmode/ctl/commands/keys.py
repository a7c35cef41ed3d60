"""The `put` and `del` commands.

Their requests are built by separate functions, because `txn` accepts the same syntax on standard input.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, text
from dualmode.ctl.command_line.numbers import parse_int
from dualmode.ctl.commands.key_ranges import RANGE_FLAGS, as_bytes, interval
from dualmode.ctl.errors import bad_arguments
from dualmode.ctl.invocation.session import Session, command
from dualmode.ctl.output import keys as output
from dualmode.ctl.terminal import standard_input


async def range_of(cluster: Cluster, key: bytes, **fields: Any) -> pb.RangeResponse:
    """Read a key or range, retrying on another endpoint if necessary."""
    return await cluster.read(pb.RangeRequest(key=key, **fields))


def put_request(
    words: Sequence[str], lease: str, read_value: Callable[[], bytes] = lambda: b"", **flags: Any
) -> pb.PutRequest:
    """Build the request for the arguments and flags of `put`.

    `read_value` supplies the value if it is not an argument. An empty result is an error, because it usually means that
    an earlier command in a pipeline failed.
    """
    if flags["ignore_value"] and len(words) > 1:
        raise bad_arguments("put command needs only 1 argument when 'ignore-value' is set")
    value = b""
    if words and not flags["ignore_value"]:
        value = as_bytes(words[1]) if len(words) > 1 else read_value()
    if not words or (len(words) < 2 and not flags["ignore_value"] and not value):
        raise bad_arguments("put command needs 1 argument and input from stdin or 2 arguments")
    return pb.PutRequest(key=as_bytes(words[0]), value=value, lease=lease_id(lease), **flags)


def lease_id(word: str, name: str = "lease ID") -> int:
    """Parse a hexadecimal lease ID. Raises CommandError if it is invalid."""
    try:
        return parse_int(word, 16)
    except ValueError as error:
        raise bad_arguments(f"bad {name} ({error}), expecting ID in Hex") from None


@command
async def put(session: Session, words: tuple[str, ...], **flags: Any) -> None:
    """Write a key."""
    request = put_request(words, read_value=standard_input.read_all, **flags)
    async with session.client() as etcd:
        response = await etcd.call("/etcdserverpb.KV/Put", request, pb.PutResponse)
    session.show(output.format_put(response, session.options.hex))


PUT: Final = Command(
    "put",
    put,
    "KEY [VALUE]",
    help="Set KEY to VALUE, which is read from standard input if omitted. If the value starts with a dash, "
    "put -- before it.",
    flags=[
        text("lease", "Hexadecimal ID of the lease to attach the key to; 0 means none.", "0"),
        boolean("prev-kv", "Print the previous keys and values."),
        boolean("ignore-value", "Keep the key's current value."),
        boolean("ignore-lease", "Keep the key's current lease."),
    ],
)


def delete_request(
    words: Sequence[str], prefix: bool, from_key: bool, prev_kv: bool, **_: Any
) -> pb.DeleteRangeRequest:
    """Build the request for the arguments and flags of `del`."""
    if not 1 <= len(words) <= 2:
        raise bad_arguments("del command needs one argument as key and an optional argument as range_end")
    key, range_end = interval(words, prefix, from_key)
    return pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv)


@command
async def delete(session: Session, words: tuple[str, ...], **flags: Any) -> None:
    """Delete a key or a range of keys."""
    request = delete_request(words, **flags)
    async with session.client() as etcd:
        response = await etcd.call("/etcdserverpb.KV/DeleteRange", request, pb.DeleteRangeResponse)
    session.show(output.format_delete(response, session.options.hex))


DELETE: Final = Command(
    "del",
    delete,
    "KEY [RANGE_END]",
    help="Delete a key, the keys from KEY up to but excluding RANGE_END, or a prefix, and print their number.",
    flags=[
        *RANGE_FLAGS,
        boolean("prev-kv", "Print the previous keys and values."),
        boolean("range", "Ignored: RANGE_END needs no confirmation. Accepted for compatibility with etcdctl."),
    ],
)
