"""The `get` command.

Scripts call it in loops, and importing protobuf would dominate its run time. For the default output format, this module
therefore encodes the request itself, and decodes the response too unless it has many keys.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, number, text
from dualmode.ctl.commands.key_ranges import RANGE_FLAGS, interval
from dualmode.ctl.errors import CommandError, Exit, bad_arguments
from dualmode.ctl.invocation.session import BLOCKING_LINK, Session, command
from dualmode.runtime.varints import varint
from dualmode.runtime.wire_format import LENGTH_DELIMITED, VARINT, field_at, tag_of

#: The request's field names in order of field number, starting at 1.
_REQUEST_FIELDS: Final = (
    "key",
    "range_end",
    "limit",
    "revision",
    "sort_order",
    "sort_target",
    "serializable",
    "keys_only",
    "count_only",
    "min_mod_revision",
    "max_mod_revision",
    "min_create_revision",
    "max_create_revision",
)
#: The tags of `RangeResponse.kvs`, `KeyValue.key` and `KeyValue.value`.
_KVS, _KEY, _VALUE = (tag_of(field_number, LENGTH_DELIMITED) for field_number in (2, 1, 5))
#: Decoding this many keys here takes about half as long as importing protobuf.
_DECODED_KEYS: Final = 4096
#: The output is written in parts, which stay in the processor's cache.
_WRITTEN_LINES: Final = 256

_RANGE: Final = "/etcdserverpb.KV/Range"
_ORDERS: Final = {"": 0, "ASCEND": 1, "DESCEND": 2}
_TARGETS: Final = {"": 0, "KEY": 0, "VERSION": 1, "CREATE": 2, "MODIFY": 3, "VALUE": 4}


def encode_request(fields: Mapping[str, bytes | int]) -> bytes:
    """Serialize a RangeRequest with the given fields."""
    parts = []
    for field_number, name in enumerate(_REQUEST_FIELDS, 1):
        value = fields[name]
        if isinstance(value, bytes) and value:
            parts += [varint(tag_of(field_number, LENGTH_DELIMITED)), varint(len(value)), value]
        elif not isinstance(value, bytes) and value:
            parts += [varint(tag_of(field_number, VARINT)), varint(value)]
    return b"".join(parts)


def format_response(response: bytes, value_only: bool) -> Iterator[bytes]:
    """Yield the keys and values of a serialized RangeResponse, one per line, in chunks."""
    pairs = _pairs(response)
    lines = (value for _, value in pairs) if value_only else chain.from_iterable(pairs)
    while some := list(islice(lines, _WRITTEN_LINES)):
        yield b"\n".join([*some, b""])


def _pairs(response: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Return the keys of a serialized RangeResponse with their values."""
    kvs = list(islice((kv for tag, kv in _fields(response) if tag == _KVS), _DECODED_KEYS + 1))
    if len(kvs) <= _DECODED_KEYS:
        return ((fields.get(_KEY, b""), fields.get(_VALUE, b"")) for fields in map(dict, map(_fields, kvs)))
    from dualmode.api import etcdserverpb as pb

    return map(attrgetter("key", "value"), pb.RangeResponse.FromString(response).kvs)


def _fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each field in `message`."""
    position = 0
    while position < len(message):
        tag, start, position = field_at(message, position)
        yield tag, message[start:position]


def range_fields(words: Sequence[str], **flags: Any) -> dict[str, Any]:
    """Return the RangeRequest fields for the arguments and flags of `get`. Raises CommandError if they conflict."""
    if not words:  # like etcdctl, ignore arguments after the second
        raise bad_arguments("get command needs one argument as key and an optional argument as range_end")
    if flags["keys_only"] and flags["count_only"]:
        raise bad_arguments("`--keys-only` and `--count-only` cannot be set at the same time, choose one")
    key, range_end = interval(words, flags["prefix"], flags["from_key"])
    if flags["consistency"] not in ("l", "s"):
        raise CommandError(f'unknown consistency flag "{flags["consistency"]}"', Exit.BAD_FEATURE)
    order, target = flags["order"].upper(), flags["sort_by"].upper()
    if order not in _ORDERS:
        raise CommandError(f"bad sort order {flags['order']}", Exit.BAD_FEATURE)
    if target not in _TARGETS:
        raise CommandError(f"bad sort target {flags['sort_by']}", Exit.BAD_FEATURE)
    return {
        "key": key,
        "range_end": range_end,
        "limit": flags["limit"],
        "revision": max(flags["rev"], 0),
        "sort_order": _ORDERS[order],
        "sort_target": _TARGETS[target],
        "serializable": flags["consistency"] == "s",
        "keys_only": flags["keys_only"],
        "count_only": flags["count_only"],
        "min_mod_revision": max(flags["min_mod_rev"], 0),
        "max_mod_revision": max(flags["max_mod_rev"], 0),
        "min_create_revision": max(flags["min_create_rev"], 0),
        "max_create_revision": max(flags["max_create_rev"], 0),
    }


@command
async def get(session: Session, words: tuple[str, ...], print_value_only: bool, **flags: Any) -> None:
    """Print a key, a range of keys or all keys with a prefix."""
    fields = range_fields(words, **flags)
    form, in_hex = session.options.form, session.options.hex
    if flags["count_only"] and form != "fields":
        raise bad_arguments("--count-only is only for `--write-out=fields`")
    if print_value_only and form != "simple":
        raise bad_arguments("print-value-only is only for `--write-out=simple`")
    cluster = session.cluster(BLOCKING_LINK)
    if form == "simple" and not in_hex:
        encoded = await cluster.call_raw(
            _RANGE, encode_request(fields), repeatable=True, is_serializable=bool(fields.get("serializable"))
        )
        for chunk in format_response(encoded, print_value_only):
            session.write(chunk)
        return
    from dualmode.api import etcdserverpb as pb
    from dualmode.ctl.output import keys as output

    response = await cluster.call(_RANGE, pb.RangeRequest(**fields), pb.RangeResponse, repeatable=True)
    session.show(output.format_range(response, in_hex, print_value_only))


GET: Final = Command(
    "get",
    get,
    "KEY [RANGE_END]",
    help="Print a key, the keys from KEY up to but excluding RANGE_END, or all keys with a prefix.",
    flags=[
        *RANGE_FLAGS,
        number("limit", "Maximum number of keys to return (default 0, no limit)."),
        number("rev", "Revision to read at (default 0, the current one)."),
        text("order", "Sort order: ASCEND or DESCEND."),
        text("sort-by", "Field to sort by: CREATE, KEY, MODIFY, VALUE or VERSION."),
        text("consistency", "Read consistency: l (linearizable) or s (serializable, possibly stale).", "l"),
        number("min-mod-rev", "Return only keys last modified at or after this revision."),
        number("max-mod-rev", "Return only keys last modified at or before this revision."),
        number("min-create-rev", "Return only keys created at or after this revision."),
        number("max-create-rev", "Return only keys created at or before this revision."),
        boolean("keys-only", "Return the keys without their values."),
        boolean("count-only", "Return only the number of keys. Requires -w fields."),
        boolean("print-value-only", "Print the values without their keys. Requires -w simple."),
        boolean("stream", "Ignored: ordinary reads support large responses."),
    ],
)
