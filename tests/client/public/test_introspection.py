"""Mocks, type checkers and `inspect` see the public classes as programs use them."""

from __future__ import annotations

import builtins
import inspect
import re
import subprocess
import sys
import typing
from pathlib import Path
from unittest import mock

import pytest

import dualmode
from dualmode.client.public.asynchronous import ClientOptions
from tests.client.recipes.lasting import unique
from tools.api_page import pages

BLOCKING = [getattr(dualmode, name) for name in dualmode.__all__ if f"Async{name}" in dualmode.__all__]

LOOKUPS = """
from collections.abc import KeysView
from typing import Any, assert_type
import dualmode

def look_up(mirror: dualmode.Mirror, other: dualmode.AsyncMirror) -> bool:
    assert_type(mirror.get("a"), dualmode.KeyValue | None)
    assert_type(mirror.get(b"a", 1), dualmode.KeyValue | int)
    assert_type(other.get("a", 1), dualmode.KeyValue | int)
    for key in mirror:
        assert_type(key, bytes)
    assert_type(other.keys(), KeysView[bytes])
    return "a" in mirror or "a" in other

def decode(client: dualmode.Client, other: dualmode.AsyncClient) -> None:
    assert_type(client.mirror("a")["b"], dualmode.KeyValue)
    assert_type(client.mirror("a", decode=bytes.decode).copy(), dict[Any, str])
    assert_type(other.mirror("a", decode=bytes.decode), dualmode.AsyncMirror[str])

def make_mistakes(client: dualmode.Client) -> None:
    # Strict mode reports each of these comments unless it is needed.
    client.users.grant_permission("role", "key", access="rw")  # type: ignore[arg-type]
    client.watch("key", without="put")  # type: ignore[arg-type]
    dualmode.Client.from_env(name_space="a")  # type: ignore[call-arg]
    dualmode.AsyncClient.from_env(name_space="a")  # type: ignore[call-arg]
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
def test_strict_type_checking_accepts_mirror_lookups_and_catches_wrong_arguments(tmp_path: Path) -> None:
    pytest.importorskip("mypy")
    (program := tmp_path / "lookups.py").write_text(LOOKUPS)
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", str(program)]
    result = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, timeout=600)
    assert result.returncode == 0, result.stdout


def test_the_typed_options_of_from_env_are_those_of_the_client() -> None:
    assert list(ClientOptions.__annotations__) == list(inspect.signature(dualmode.Client).parameters)[1:]


def test_every_public_class_has_a_plain_name():
    classes = [found for name in dualmode.__all__ if isinstance(found := getattr(dualmode, name), type)]
    assert [one.__name__ for one in classes if not one.__name__.isidentifier()] == []


def test_every_exception_that_the_reference_names_is_exported_or_standard():
    names = set(re.findall(r"(?<![.\w])[A-Z]\w+Error\b", "".join(pages().values())))
    assert "ConfigError" in names
    assert {name for name in names if not hasattr(builtins, name)} <= set(dualmode.__all__)
    assert isinstance(dualmode.Put("a", "1"), dualmode.Operation)


def test_a_blocking_clients_errors_name_no_asynchronous_class(shared_member):
    with shared_member.client(namespace=unique("names")) as client:
        client.put("text", "x")
        (queue := client.queue("jobs")).put("1")
        (item := queue.take()).finish()
        with client.lock("lock") as held, client.register("key", "1") as registration:
            pass
        for expected, call in [
            (r"^Client\.put\(\) missing", lambda: client.put("a")),
            (r"^Client\.lock\(\) got", lambda: client.lock("a", wait=1)),
            (r"^Client\.close\(\) got", lambda: client.close(wait=1)),
            (r"^Lock\.release\(\) got", lambda: client.lock("a").release(wait=1)),
            ("'text'", client.counter("text").get),
            ("'jobs'", item.finish),
            ("'lock'", held.__enter__),
            ("'lock'", lambda: held.proclaim("1")),
            ("'gate'", client.barrier("gate", 2).wait),
            ("'key'", lambda: [registration.__enter__() for _ in range(2)]),
        ]:
            with pytest.raises((TypeError, ValueError, RuntimeError, dualmode.EtcdError), match=expected) as caught:
                call()
            assert "Async" not in str(caught.value)


def test_no_message_of_a_recipe_has_the_repr_of_its_asynchronous_object():
    files = Path(dualmode.__file__).parent.glob("client/recipes/*.py")
    assert [file.name for file in files if "{self!r}" in file.read_text()] == []
