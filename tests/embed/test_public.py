"""The promise of docs/python.md: these names and signatures stay. Who changes a line here breaks programs."""

from __future__ import annotations

import inspect
import re
from pathlib import Path

import pytest

import dualmode
from dualmode.client.synchronous.users import Users
from tools.api_page import page

PAGE = Path(__file__).parents[2] / "docs" / "python.md"
SIGNATURES = Path(__file__).with_name("public.txt")


def public() -> str:
    """Every public name with its signature, and those of its methods."""
    lines = []
    named = {name: getattr(dualmode, name) for name in dualmode.__all__}
    for name, value in {**named, "Client.users": Users}.items():
        lines.append(f"{name}{_signature(value)}")
        if inspect.isclass(value):
            for attribute in sorted(dir(value)):
                member = inspect.getattr_static(value, attribute)
                if attribute.startswith("_") or any(hasattr(kind, attribute) for kind in (BaseException, tuple, int)):
                    continue
                called = member.__func__ if isinstance(member, classmethod | staticmethod) else member
                lines.append(f"{name}.{attribute}{_signature(called) if callable(called) else ''}")
    return "\n".join(lines) + "\n"


def _signature(value: object) -> str:
    try:
        return str(inspect.signature(value)) if callable(value) else ""  # type: ignore[arg-type]
    except ValueError:
        return ""


def test_public_names_and_signatures_stay() -> None:
    assert public() == SIGNATURES.read_text(encoding="utf-8"), (
        "python -m tests.embed.test_public > tests/embed/public.txt"
    )


def test_the_page_names_all_that_is_public() -> None:
    named = set(re.findall(r"`(\w+)`", PAGE.read_text(encoding="utf-8").split("## Members")[0]))
    assert named >= set(dualmode.__all__)


def test_the_page_of_calls_is_made_from_the_docstrings() -> None:
    assert PAGE.with_name("python-api.md").read_text(encoding="utf-8") == page(), (
        "python -m tools.api_page > docs/python-api.md"
    )


#: What only one of two faces has: how it ends, and what an asynchronous one is made of.
ONLY_HERE = {"close", "aclose", "cluster", "again", "give_up"}
#: Plain attributes of the asynchronous ones.
ATTRIBUTES = {"Lease": {"id", "ttl_seconds"}, "Lock": {"key", "lease", "revision"}}
ATTRIBUTES["Leadership"] = ATTRIBUTES["Lock"]


@pytest.mark.parametrize("name", ["Client", "Lease", "Lock", "Leadership", "Observer", "Watch"])
def test_both_faces_have_the_same_calls(name: str) -> None:
    faces = getattr(dualmode, name), getattr(dualmode, f"Async{name}")
    blocking, asynchronous = ({one for one in dir(face) if not one.startswith("_")} - ONLY_HERE for face in faces)
    assert blocking - ATTRIBUTES.get(name, set()) == asynchronous
    for method in asynchronous:
        ours, theirs = (getattr(face, method) for face in faces)
        if callable(ours):
            assert _parameters(ours) == _parameters(theirs), method
            assert ours.__doc__ == theirs.__doc__, method


def _parameters(function: object) -> list[tuple[str, object]]:
    """Names and defaults: `on_lost` may be a coroutine function in the one face."""
    return [(one.name, one.default) for one in inspect.signature(function).parameters.values()]  # type: ignore[arg-type]


if __name__ == "__main__":
    print(public(), end="")
