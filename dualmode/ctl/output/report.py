"""Output for commands whose result is one or more lists of records rather than a protobuf message."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from dualmode.ctl.errors import CommandError, Exit
from dualmode.ctl.output.go_json import in_base64
from dualmode.ctl.output.go_strings import format_size, quoted
from dualmode.ctl.output.reply import CommandResult, Fields, line, table

#: One row. Keys are bytes, and the name of a size ends with `_bytes`.
Record = Mapping[str, bytes | int | str]

_FORMS: Final = ("simple", "table", "json", "fields")


def check_form(form: str) -> None:
    """Raise CommandError if a report cannot be printed as `form`. Call this before doing the work."""
    if form not in _FORMS:
        raise CommandError(f"{form} not supported as output format", Exit.BAD_FEATURE)


def key_text(key: bytes) -> str:
    """Format a key for one line of text, in quotes if it is empty or has spaces or unprintable bytes."""
    literal = quoted(key)
    return literal if not key or " " in literal or "\\" in literal else literal[1:-1]


def counted(count: int, noun: str) -> str:
    """Format a count, as in "1 key" and "4,310 keys"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def columns(records: Sequence[Record]) -> str:
    """Format records as aligned columns without borders. The last column is not padded."""
    rows = [_headings(records), *map(_cells, records)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  ".join([*map(str.rjust, row[:-1], widths), row[-1]]) for row in rows)


def render_report(form: str, simple: str, lists: Mapping[str, Sequence[Record]], **facts: int) -> bytes:
    """Render `lists` and `facts`, or the text `simple`. As in etcdctl, JSON has keys in base64."""
    if form == "table":
        tables = [table(_headings(records), list(map(_cells, records))) for records in lists.values() if records]
        return "".join(f"{text}\n" for text in tables).encode()

    def fields() -> Fields:
        lines: list[tuple[str, object]] = [(_field_name(name), value) for name, value in facts.items()]
        for records in lists.values():
            for record in records:
                lines += [("", ""), *((_field_name(name), _field_value(value)) for name, value in record.items())]
        return lines

    def struct() -> object:
        return facts | {name: list(map(_in_json, records)) for name, records in lists.items()}

    return CommandResult(line(simple), fields=fields, struct=struct).render(form)


def _headings(records: Sequence[Record]) -> list[str]:
    return [name.removesuffix("_bytes").replace("_", " ").upper() for name in records[0]]


def _cells(record: Record) -> list[str]:
    return [_cell(name, value) for name, value in record.items()]


def _cell(name: str, value: bytes | int | str) -> str:
    if isinstance(value, bytes):
        return key_text(value)
    return format_size(value) if isinstance(value, int) and name.endswith("_bytes") else str(value)


def _field_name(name: str) -> str:
    return name.title().replace("_", "")


def _field_value(value: bytes | int | str) -> object:
    return value if isinstance(value, int) else quoted(value if isinstance(value, bytes) else value.encode())


def _in_json(record: Record) -> dict[str, int | str]:
    return {name: in_base64(value) if isinstance(value, bytes) else value for name, value in record.items()}
