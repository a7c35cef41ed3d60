"""A command's result, renderable in each format that `--write-out` can select."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from dualmode.ctl.errors import CommandError, Exit

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from dualmode.api import etcdserverpb as pb


class Id(int):
    """A member or cluster ID, which `--hex` prints in hexadecimal."""

    def in_hex(self) -> str:
        """Format the ID in hexadecimal."""
        return f"{self:x}"


class LeaseId(Id):
    """A lease ID, whose hexadecimal form is padded to 16 digits."""

    def in_hex(self) -> str:
        return f"{self:016x}"


#: The lines of the fields format, as name and value. An empty name gives an empty line; None omits the value.
Fields = Sequence[tuple[str, object]]


class CommandResult(NamedTuple):
    """A command's result, with a function that renders each format on demand. None marks an unsupported format."""

    #: The simple format, including newlines. It is bytes because keys and values need not be text.
    simple: Callable[[], bytes]
    #: The protobuf message, for the protobuf format and by default for JSON.
    message: Message | None = None
    fields: Callable[[], Fields] | None = None
    #: The table's headings and rows.
    table: Callable[[], tuple[Sequence[str], Sequence[Sequence[str]]]] | None = None
    #: The JSON structure, if etcdctl's differs from the message.
    struct: Callable[[], object] | None = None
    #: The JSON structure with hexadecimal IDs, if `--hex` changes it.
    hex_struct: Callable[[], object] | None = None
    #: The JSON text in chunks, if it can be very large.
    json_chunks: Callable[[], Iterable[bytes]] | None = None

    def chunks(self, form: str, in_hex: bool = False) -> Iterable[bytes]:
        """Return the result of `render` in one or more chunks."""
        return self.json_chunks() if form == "json" and self.json_chunks else [self.render(form, in_hex)]

    def render(self, form: str, in_hex: bool = False) -> bytes:
        """Render the result in the format `form`, with hexadecimal IDs if `in_hex`.

        Raises CommandError if unsupported.
        """
        if form == "simple":
            return self.simple()
        if form == "json":
            from dualmode.ctl.output.go_json import as_struct, to_json  # deferred, to keep start-up fast

            struct = (in_hex and self.hex_struct) or self.struct
            if struct:
                return to_json(struct()).encode() + b"\n"
            assert self.message is not None, "a reply needs a message or a JSON structure"
            return to_json(as_struct(self.message)).encode() + b"\n"
        if form == "protobuf" and self.message is not None:
            return bytes(self.message.SerializeToString())
        if form == "fields" and self.fields is not None:
            shown = (
                (name, value.in_hex() if in_hex and isinstance(value, Id) else value) for name, value in self.fields()
            )
            return "".join(_field(name, value) for name, value in shown).encode()
        if form == "table" and self.table is not None:
            return table(*self.table()).encode() + b"\n"
        raise CommandError(f"{form} not supported as output format", Exit.BAD_FEATURE)


def _field(name: str, value: object) -> str:
    if not name:
        return "\n"
    return f'"{name}" :\n' if value is None else f'"{name}" : {value}\n'


def line(text: str) -> Callable[[], bytes]:
    """Return a renderer of the simple format that prints `text` as one line."""
    return lambda: text.encode("utf-8", "surrogateescape") + b"\n"


def header_fields(header: pb.ResponseHeader) -> list[tuple[str, object]]:
    """Return the lines of the fields format for a response header."""
    return [
        ("ClusterID", Id(header.cluster_id)),
        ("MemberID", Id(header.member_id)),
        ("Revision", header.revision),
        ("RaftTerm", header.raft_term),
    ]


def format_bool(value: bool) -> str:
    """Format a boolean as Go does."""
    return "true" if value else "false"


def table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Draw a table with centred headings and right-aligned cells, without a trailing newline."""
    widths = [max(map(len, column)) for column in zip(headings, *rows, strict=True)]
    line = "+".join(["", *("-" * (width + 2) for width in widths), ""])
    titles = [_centred(heading, width) for heading, width in zip(headings, widths, strict=True)]
    lines = [line, f"| {' | '.join(titles)} |", line]
    for row in rows:
        cells = [cell.rjust(width) for cell, width in zip(row, widths, strict=True)]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join([*lines, line])


def _centred(text: str, width: int) -> str:
    """Centre `text`, with the extra space on the right if the padding is odd."""
    return (" " * ((width - len(text)) // 2) + text).ljust(width)
