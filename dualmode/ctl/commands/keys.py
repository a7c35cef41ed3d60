"""Does: `put` and `del`.

What their flags mean is decided in functions of its own: `txn` takes the same words from its input.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.ctl import standard_input
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import switch, text
from dualmode.ctl.command_line.numbers import parse_int
from dualmode.ctl.commands.intervals import as_bytes, interval
from dualmode.ctl.faults import bad_arguments
from dualmode.ctl.output import keys as output
from dualmode.ctl.session import Session, command


async def range_of(cluster: Cluster, key: bytes, **fields: Any) -> Any:
    """RangeResponse, from whichever member answers."""
    request = pb.RangeRequest(key=key, **fields)
    return await cluster.call("/etcdserverpb.KV/Range", request, pb.RangeResponse, repeatable=True)


def put_request(words: Sequence[str], lease: str, read_value: Callable[[], bytes] = lambda: b"", **flags: Any) -> Any:
    """PutRequest of the words and flags of `put`. `read_value` gives a value that is not among the words. An empty one
    is none: whatever was to write it has failed."""
    if flags["ignore_value"] and len(words) > 1:
        raise bad_arguments("put command needs only 1 argument when 'ignore-value' is set")
    value = b""
    if words and not flags["ignore_value"]:
        value = as_bytes(words[1]) if len(words) > 1 else read_value()
    if not words or (len(words) < 2 and not flags["ignore_value"] and not value):
        raise bad_arguments("put command needs 1 argument and input from stdin or 2 arguments")
    return pb.PutRequest(key=as_bytes(words[0]), value=value, lease=lease_id(lease), **flags)


def lease_id(word: str, name: str = "lease ID") -> int:
    """Leases are named in hexadecimal."""
    try:
        return parse_int(word, 16)
    except ValueError as error:
        raise bad_arguments(f"bad {name} ({error}), expecting ID in Hex") from None


@command
async def put(session: Session, words: tuple[str, ...], **flags: Any) -> None:
    """Writes a key."""
    request = put_request(words, read_value=standard_input.read_all, **flags)
    async with session.client() as etcd:
        response = await etcd.call("/etcdserverpb.KV/Put", request, pb.PutResponse)
    session.show(output.was_put(response, session.options.hex))


PUT: Final = Command(
    "put",
    put,
    "KEY [VALUE]",
    help="Writes VALUE under KEY. Without VALUE it is read from the standard input; one that begins with - stands "
    "behind --.",
    flags=[
        text("lease", "Lease (in hexadecimal) with which the key goes.", "0"),
        switch("prev-kv", "Print what stood there."),
        switch("ignore-value", "Keep the value that is there."),
        switch("ignore-lease", "Keep the lease that is there."),
    ],
)


def delete_request(words: Sequence[str], prefix: bool, from_key: bool, prev_kv: bool, **_: Any) -> Any:
    """DeleteRangeRequest of the words and flags of `del`."""
    if not 1 <= len(words) <= 2:
        raise bad_arguments("del command needs one argument as key and an optional argument as range_end")
    key, range_end = interval(words, prefix, from_key)
    return pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv)


@command
async def delete(session: Session, words: tuple[str, ...], **flags: Any) -> None:
    """Removes keys."""
    request = delete_request(words, **flags)
    async with session.client() as etcd:
        response = await etcd.call("/etcdserverpb.KV/DeleteRange", request, pb.DeleteRangeResponse)
    session.show(output.deleted(response, session.options.hex))


DELETE: Final = Command(
    "del",
    delete,
    "KEY [RANGE_END]",
    help="Removes the key, the keys from KEY up to RANGE_END, or all with a prefix, and says how many there were.",
    flags=[
        switch("prefix", "All keys that begin with KEY."),
        switch("from-key", "All keys from KEY on."),
        switch("prev-kv", "Print what stood there."),
        switch("range", "Taken for etcdctl's sake: a range is meant."),
    ],
)
