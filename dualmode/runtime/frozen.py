"""Immutable dataclasses that are cheaper to define.

`dataclass` compiles six methods for each frozen class, and a member defines about 100 at every start. Here all classes
share the code of `__eq__`, `__hash__` and `__repr__`, which halves that time. Compiled modules use `dataclass` itself,
because mypyc recognises no other decorator.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from operator import attrgetter
from typing import Any, TypeVar, dataclass_transform

_Instance = TypeVar("_Instance")


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def frozen(cls: type[_Instance]) -> type[_Instance]:
    """Decorate a class like `dataclass(frozen=True, slots=True)`. It needs a field, and none of the three methods."""
    made: Any = dataclass(frozen=True, slots=True, eq=False, repr=False)(cls)
    compared = attrgetter(*[one.name for one in fields(made) if one.compare])

    def equals(self: object, other: object) -> Any:
        return compared(self) == compared(other) if type(other) is type(self) else NotImplemented

    made.__eq__ = equals
    made.__hash__ = lambda self: hash(compared(self))
    made.__repr__ = _represent
    return made  # type: ignore[no-any-return]


def _represent(self: Any) -> str:
    shown = ", ".join(f"{one.name}={getattr(self, one.name)!r}" for one in fields(self) if one.repr)
    return f"{type(self).__qualname__}({shown})"
