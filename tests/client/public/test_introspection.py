"""Mocks, type checkers and `inspect` see the public classes as programs use them."""

from __future__ import annotations

import inspect
import subprocess
import sys
import typing
from pathlib import Path
from unittest import mock

import pytest

import dualmode

BLOCKING = [getattr(dualmode, name) for name in dualmode.__all__ if f"Async{name}" in dualmode.__all__]

LOOKUPS = """
from collections.abc import KeysView
from typing import assert_type
import dualmode

def look_up(mirror: dualmode.Mirror, other: dualmode.AsyncMirror) -> bool:
    assert_type(mirror.get("a"), dualmode.KeyValue | None)
    assert_type(mirror.get(b"a", 1), dualmode.KeyValue | int)
    assert_type(other.get("a", 1), dualmode.KeyValue | int)
    for key in mirror:
        assert_type(key, bytes)
    assert_type(other.keys(), KeysView[bytes])
    return "a" in mirror or "a" in other
"""


@pytest.mark.parametrize("kind", [*BLOCKING, type(dualmode.Client().users)])
def test_no_blocking_method_looks_like_a_coroutine_function(kind: type) -> None:
    # From Python 3.13 on, `unittest.mock` unwraps a method before it tests it.
    methods = inspect.getmembers(kind, inspect.isfunction)
    assert [name for name, method in methods if inspect.iscoroutinefunction(inspect.unwrap(method))] == []


def test_a_mocked_method_keeps_its_signature() -> None:
    client = mock.create_autospec(dualmode.Client, instance=True)
    client.get.return_value = None
    assert client.get("a", timeout=1) is None
    with pytest.raises(TypeError):
        client.get("a", unknown=1)
    assert typing.get_type_hints(dualmode.Client.put)["return"] is dualmode.PutResult


@pytest.mark.full
def test_mirror_lookups_with_str_keys_pass_strict_type_checking(tmp_path: Path) -> None:
    pytest.importorskip("mypy")
    (program := tmp_path / "lookups.py").write_text(LOOKUPS)
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", str(program)]
    result = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, timeout=600)
    assert result.returncode == 0, result.stdout


def test_every_public_class_has_a_plain_name():
    classes = [found for name in dualmode.__all__ if isinstance(found := getattr(dualmode, name), type)]
    assert [one.__name__ for one in classes if not one.__name__.isidentifier()] == []
