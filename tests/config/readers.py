"""Static analysis that finds which settings fields the package reads."""

from __future__ import annotations

import ast
import dataclasses
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_type_hints

from dualmode.config import settings

PACKAGE = Path(settings.__file__).parents[1]
#: For each settings class, the type of each field that is itself a settings class.
GROUPS: dict[str, dict[str, str]] = {
    name: {field: hint.__name__ for field, hint in get_type_hints(found).items() if dataclasses.is_dataclass(hint)}
    for name, found in vars(settings).items()
    if dataclasses.is_dataclass(found)
}


def fields_of(name: str) -> Iterator[tuple[str, str]]:
    """Yield (class, field) for every leaf field reachable from the settings class `name`."""
    for field in dataclasses.fields(getattr(settings, name)):
        group = GROUPS[name].get(field.name)
        if group in GROUPS:
            yield from fields_of(group)
        else:
            yield name, field.name


class _Reads(ast.NodeVisitor):
    """A visitor for one module. `known` maps variables and `self` attributes to the settings classes they may hold."""

    def __init__(self) -> None:
        self.found: set[tuple[str, str]] = set()
        self._known: dict[str, set[str]] = {}

    def _types_of(self, node: ast.expr) -> set[str]:
        known = self._known.get(ast.unparse(node), set())
        if not known and isinstance(node, ast.Attribute) and node.attr == "settings":
            return {"MemberSettings", "ProxySettings", "CoreSettings"}
        if known or not isinstance(node, ast.Attribute):
            return known
        return {GROUPS[holder][node.attr] for holder in self._types_of(node.value) if node.attr in GROUPS[holder]}

    def visit_arg(self, node: ast.arg) -> None:
        words = re.findall(r"\w+", ast.unparse(node.annotation)) if node.annotation is not None else []
        self._known[node.arg] = GROUPS.keys() & words

    def visit_Assign(self, node: ast.Assign) -> None:
        self.visit(node.value)
        target, values = node.targets[0], [node.value]
        targets = [target]
        if isinstance(target, ast.Tuple) and isinstance(node.value, ast.Tuple):
            targets, values = target.elts, node.value.elts
        for one, value in zip(targets, values, strict=True):
            self._known[ast.unparse(one)] = self._types_of(value)

    def visit_Attribute(self, node: ast.Attribute) -> None:
        self.found |= {(holder, node.attr) for holder in self._types_of(node.value)}
        self.generic_visit(node)


def fields_read(*parts: str) -> set[tuple[str, str]]:
    """Return (class, field) for every settings field that the given modules and subpackages read."""
    found: set[tuple[str, str]] = set()
    for part in parts:
        path = PACKAGE / part
        for file in [path] if path.is_file() else path.rglob("*.py"):
            reads = _Reads()
            reads.visit(ast.parse(file.read_text()))
            found |= reads.found
    return found


def recorded(values: Any) -> tuple[Any, set[str]]:
    """Return a wrapper of `values`, and the set in which it records the names of the options that are read."""
    names: set[str] = set()

    class Recording:
        def __getitem__(self, name: str) -> Any:
            names.add(name)
            return values[name]

        def is_given(self, name: str) -> bool:
            names.add(name)
            return bool(values.is_given(name))

        def __getattr__(self, name: str) -> Any:
            return getattr(values, name)

    return Recording(), names
