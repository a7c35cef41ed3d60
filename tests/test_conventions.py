"""Rules of the request path that mypy cannot check, and that would cost time to assert while serving."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

import dualmode

pytestmark = pytest.mark.slow

PACKAGE = Path(dualmode.__file__).parent
#: The stored errors that are raised without `copy_of`, because their owner stops at the first raise.
RAISED_ONCE = {
    "edge/handshake.py: self._error",
    "http/native/connection.py: reader.error",
    "member/prefetching/prefetcher.py: job.bug",
    "member/replica/log_writer.py: operation.failure",
    "member/replica/log_writer.py: self._error",
    "member/replica/replica.py: self._error",
    "peer/inbound_stream.py: self._error",
    "runtime/periodic.py: job.error",
}


@cache
def sources() -> dict[str, str]:
    return {path.relative_to(PACKAGE).as_posix(): path.read_text() for path in PACKAGE.rglob("*.py")}


def nodes(pattern: str) -> Iterator[tuple[str, ast.AST]]:
    """Yield every syntax node, with its file's name, of the files that contain `pattern`."""
    for name, text in sources().items():
        if re.search(pattern, text):
            yield from ((name, node) for node in ast.walk(ast.parse(text)))


def test_no_block_that_holds_back_output_suspends() -> None:
    """While such a block was suspended, no other task's output would wake the flusher."""
    blocks = [
        (name, node)
        for name, node in nodes("with .*flusher")
        if isinstance(node, ast.With) and any("flusher" in ast.unparse(item) for item in node.items)
    ]
    suspending = ast.Await | ast.AsyncWith | ast.AsyncFor | ast.Yield | ast.YieldFrom
    assert blocks
    assert [
        f"{name}:{node.lineno}" for name, block in blocks for node in ast.walk(block) if isinstance(node, suspending)
    ] == []


def test_servers_raise_copies_of_stored_errors() -> None:
    """Each raise adds to an error's traceback, which would keep every refused request in memory."""
    raised = {
        f"{name}: {ast.unparse(node.exc)}"
        for name, node in nodes(r"raise [\w.]+\.[a-z_]+\b(?!\()")
        if isinstance(node, ast.Raise)
        and isinstance(node.exc, ast.Attribute)
        and node.exc.attr.islower()
        and not name.startswith("client/")  # Its errors belong to one call or one watch.
    }
    assert raised == RAISED_ONCE, "use errors.copy_of"


def test_every_route_that_wraps_another_is_a_route_around() -> None:
    """`innermost` stops at any other wrapper, so the JSON routes behind it would refuse WebSockets."""
    wrappers = {}
    for _, node in nodes(r"def serve\("):
        if isinstance(node, ast.ClassDef) and node.name != "RouteAround":
            methods = {method.name: method for method in node.body if isinstance(method, ast.FunctionDef)}
            if {"__init__", "serve"} <= set(methods) and re.search(r": Route\b", ast.unparse(methods["__init__"].args)):
                wrappers[node.name] = "RouteAround" in map(ast.unparse, node.bases)
    # These serve a protocol or a page of their own, and only fall back on the other route.
    assert {name for name, is_around in wrappers.items() if not is_around} == {
        "BrowserPageRoute",
        "CachedRangeRoute",
        "WebSocketRoute",
    }
