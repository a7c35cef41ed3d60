"""Only the module that validates endpoints may open connections."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

import dualmode.proxy

DIRECTORY = Path(dualmode.proxy.__file__).parent
CONNECTOR = DIRECTORY / "endpoints" / "connecting.py"
CONNECTING_NAMES = {
    "open_tcp_stream",
    "open_unix_socket",
    "open_ssl_over_tcp_stream",
    "calls_to",
    "create_connection",
    "connect",
    "connect_ex",
    "AsyncHTTPTransport",
    "HTTPTransport",
    "AsyncClient",
    "new_client",
    "new_transport",
    "AsyncConnectionPool",
}


def connecting_calls(file: Path) -> Iterator[str]:
    """Yield the names of the connecting functions that a file calls or imports."""
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Call):
            called = node.func
            name = called.attr if isinstance(called, ast.Attribute) else getattr(called, "id", "")
            if name in CONNECTING_NAMES and not _is_local(file, name):
                yield f"{file.relative_to(DIRECTORY)}:{node.lineno} {name}"


def _is_local(file: Path, name: str) -> bool:
    """Return whether `name` is a function or a parameter defined in the module itself."""
    found = ast.walk(ast.parse(file.read_text()))
    return any(
        (isinstance(node, ast.AsyncFunctionDef | ast.FunctionDef) and node.name == name)
        or (isinstance(node, ast.arg) and node.arg == name)
        for node in found
    )


@pytest.mark.slow
def test_only_the_connector_opens_connections() -> None:
    """All connections must go through `endpoints/connecting.py`, because it validates the endpoint."""
    assert list(connecting_calls(CONNECTOR))
    assert [found for file in DIRECTORY.rglob("*.py") if file != CONNECTOR for found in connecting_calls(file)] == []
