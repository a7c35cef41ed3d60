"""The `txn` command, which reads comparisons and the success and failure operations from standard input."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.command_line.commands import Command, Invocation
from dualmode.ctl.command_line.flags import UsageError, boolean
from dualmode.ctl.command_line.numbers import parse_int
from dualmode.ctl.command_line.words import go_string, split
from dualmode.ctl.commands import get, keys
from dualmode.ctl.commands.key_ranges import as_bytes
from dualmode.ctl.errors import CommandError, Exit, check_count
from dualmode.ctl.invocation.session import Session, command
from dualmode.ctl.output import keys as output
from dualmode.ctl.terminal import standard_input

#: A comparison such as `mod("key") > "5"`: target, key, operator and operand. A bare word may not start with a quote,
#: or a malformed string would be compared with the quote included.
_COMPARISON: Final = re.compile(
    r"""(\w+)\(\s*(?:"((?:[^"\\]|\\.)*)"|((?!["'`\s])[^)]*?))\s*\)\s*([=<>!]+)\s*(?:"((?:[^"\\]|\\.)*)"|((?!["'`])\S+))$"""
)
_RESULTS: Final = {"=": 0, ">": 1, "<": 2, "!=": 3}
#: Each target name, with the Compare field that holds its operand and its CompareTarget value.
_TARGETS: Final = {
    "ver": ("version", 0),
    "version": ("version", 0),
    "c": ("create_revision", 1),
    "create": ("create_revision", 1),
    "m": ("mod_revision", 2),
    "mod": ("mod_revision", 2),
    "val": ("value", 3),
    "value": ("value", 3),
    "lease": ("lease", 4),
}
_OPERATIONS: Final = Command(
    "txn", help="The operations allowed in a transaction.", commands=[get.GET, keys.PUT, keys.DELETE]
)


def comparison(text: str) -> pb.Compare:
    """Parse one comparison line. Raises CommandError if it is malformed."""
    match = _COMPARISON.match(text)
    if match is None:
        raise _invalid_input("malformed comparison", text)
    target, quoted_key, bare_key, sign, quoted_operand, bare_operand = match.groups()
    if target not in _TARGETS:
        raise _invalid_input("malformed comparison", text, f"unknown target {target}")
    if sign not in _RESULTS:
        raise _invalid_input("malformed comparison", text, f"unknown operator {sign}")
    field, number = _TARGETS[target]
    try:
        key = bare_key if quoted_key is None else go_string(quoted_key)
        operand: Any = bare_operand if quoted_operand is None else go_string(quoted_operand)
        operand = as_bytes(operand) if field == "value" else parse_int(operand, 16 if field == "lease" else 10)
    except ValueError as error:
        raise _invalid_input("malformed comparison", text, error) from None
    return pb.Compare(key=as_bytes(key), target=number, result=_RESULTS[sign], **{field: operand})


def operation(text: str) -> pb.RequestOp:
    """Parse one `get`, `put` or `del` line, which has that command's syntax. Raises CommandError if it is invalid."""
    try:
        invocation = Invocation("txn", _OPERATIONS, split(text))
        try:
            invocation.find()
        except UsageError:
            raise _invalid_input("invalid txn request", text) from None
        parsed = invocation.flags.parse(invocation.rest)
        flags = invocation.values(parsed)
    except (ValueError, UsageError) as error:
        raise _invalid_input("invalid txn request", text, error) from None
    if parsed.given.get("help"):
        raise _invalid_input("invalid txn request", text, "see `txn --help`")
    if invocation.command is get.GET:
        return pb.RequestOp(request_range=pb.RangeRequest(**get.range_fields(parsed.words, **flags)))
    if invocation.command is keys.PUT:
        return pb.RequestOp(request_put=keys.put_request(parsed.words, **flags))
    if invocation.command is keys.DELETE:
        return pb.RequestOp(request_delete_range=keys.delete_request(parsed.words, **flags))
    raise _invalid_input("invalid txn request", text)


def _invalid_input(problem: str, text: str, reason: object = "") -> CommandError:
    return CommandError(f"{problem}: {text} ({reason})" if reason else f"{problem}: {text}", Exit.INVALID_INPUT)


def read_section(lines: Iterator[str]) -> Iterator[str]:
    """Yield the lines up to the next empty line. Raises CommandError if there is none, as the input was truncated."""
    for line in lines:
        if not line.endswith("\n"):
            break
        if not line.strip():
            return
        yield line.strip()
    raise CommandError(
        "incomplete input: each section must end with an empty line; nothing was sent", Exit.INVALID_INPUT
    )


@command
async def transact(session: Session, words: tuple[str, ...], interactive: bool) -> None:
    """Read one transaction from standard input and run it."""
    check_count(words, 0, "txn command does not accept argument")
    lines = standard_input.lines()

    def section(title: str) -> Iterator[str]:
        if interactive:
            session.write(f"{title}\n".encode())
        return read_section(lines)

    compares = [comparison(text) for text in section("compares:")]
    success = [operation(text) for text in section("success requests (get, put, del):")]
    failure = [operation(text) for text in section("failure requests (get, put, del):")]
    async with session.client() as etcd:
        response = await etcd.txn(compares, success, failure)
    session.show(output.format_txn(response, session.options.hex))


TXN: Final = Command(
    "txn",
    transact,
    help="""Run a transaction read from standard input.

The input has three sections, each ending with an empty line:
  mod("key") > "0"       comparisons of mod, create, ver, value or lease
  put key value          operations to run if all comparisons succeed (get, put, del)
  get key                operations to run otherwise
Double-quoted values may contain escapes such as \\n. Unquoted values are taken literally.""",
    flags=[boolean("interactive", "Prompt for each section.", "i")],
)
