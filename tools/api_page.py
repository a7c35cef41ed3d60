"""Does: `python -m tools.api_page > docs/python-api.md`: every public call, from the signatures and
docstrings."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from typing import Final

import dualmode
from dualmode.client.synchronous.users import Users

HEAD: Final = """# The Python API

Made from the docstrings by `python -m tools.api_page`; change it there. [python.md](python.md) explains, with
examples.

`Text` is `str | bytes`. Each class that has an `Async` twin has the same calls there, to be awaited: `AsyncClient`,
`AsyncWatch`, `AsyncLease`, `AsyncLock`, `AsyncLeadership`, `AsyncObserver`. `close()` of a client is `aclose()` there.
"""
#: In the order of docs/python.md.
GROUPS: Final = {
    "Clients": ("Client", "Watch", "Observer", "Lease", "Lock", "Leadership", "Call"),
    "Transactions": ("Key", "Condition", "Put", "Get", "Delete", "Transaction"),
    "What comes out": (
        *("KeyValue", "KeyValues", "Event", "PutResult", "DeleteResult", "LeaseInfo", "MemberInfo", "Status", "Alarm"),
    ),
    "Errors": ("EtcdError", "CompactedError", "Code", "StartError"),
    "Members": ("Member", "Cluster", "run_member"),
}
#: The others come out of calls.
MADE_BY_PROGRAMS: Final = {"Client", "Key", "Put", "Get", "Delete", "Member", "Cluster", "run_member"}
#: What only we call, and what `Key` explains by itself.
HIDDEN: Final = {"of", "message", "forget_raising", "let_go", "launch", "wait_ready"}


def page() -> str:
    """The whole text."""
    lines = [HEAD]
    for title, names in GROUPS.items():
        lines.append(f"## {title}\n")
        for name in names:
            lines += entry(name, getattr(dualmode, name))
            if name == "Client":
                lines += entry("Client.users", Users)
    return "\n".join(lines).rstrip() + "\n"


def entry(name: str, value: object) -> Iterator[str]:
    """A class or a function."""
    yield f"### `{name}`\n"
    if name in MADE_BY_PROGRAMS:
        yield f"`{name}{signature(value)}`\n"
    yield told(value) + "\n"
    if inspect.isclass(value):
        rows = [row for attribute in dir(value) if (row := member(value, attribute)) and not row.endswith("|  |")]
        if name == "Code":
            yield ", ".join(f"`{code.name}`" for code in dualmode.Code) + "\n"
        elif rows:
            yield "| | |\n| --- | --- |\n" + "\n".join(rows) + "\n"


def member(owner: type, name: str) -> str:
    """A row of its table; empty for what is no business of a program."""
    of_python = any(name in vars(base) for base in owner.__mro__ if base.__module__ in ("builtins", "enum"))
    if name.startswith("_") or name in HIDDEN or of_python:
        return ""
    found = inspect.getattr_static(owner, name)
    text = told(found) if isinstance(found, property) else ""
    if name in getattr(owner, "_fields", ()):
        text = f"`{owner.__annotations__[name].__forward_arg__}`"
    elif callable(found) or isinstance(found, classmethod | staticmethod):
        name, text = name + signature(getattr(owner, name)), told(found)
    return (
        f"| `{name}` | {text} |".replace(" | None", r" \| None")
        .replace("str | ", r"str \| ")
        .replace("on | ", r"on \| ")
    )


def signature(value: object) -> str:
    """As somebody would write it."""
    text = re.sub(r"(: |-> )'([^']*)'", r"\1\2", str(inspect.signature(value)))  # type: ignore[arg-type]
    text = re.sub(r"\(self(, )?", "(", text).replace(" -> None", "").replace("SupportsIndex", "int")
    return text.replace("task_status: trio.TaskStatus[str] = TASK_STATUS_IGNORED, ", "")


def told(value: object) -> str:
    """The docstring in one line."""
    return " ".join((inspect.getdoc(value) or "").split())


if __name__ == "__main__":
    print(page(), end="")
