"""`frozen` classes behave like frozen dataclasses with slots."""

import pickle
from dataclasses import FrozenInstanceError, asdict, dataclass, field, replace
from itertools import product

import pytest

from dualmode.runtime.frozen import frozen


@frozen
class Ours:
    name: str
    size: int = 1
    secret: str = field(default="", compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Standard:
    name: str
    size: int = 1
    secret: str = field(default="", compare=False, repr=False)


ARGUMENTS = [("a",), ("a", 1, "x"), ("a", 2), ("b",)]


@pytest.mark.parametrize(("first", "second"), list(product(ARGUMENTS, repeat=2)))
def test_instances_compare_hash_and_print_like_those_of_a_dataclass(first, second):
    assert (Ours(*first) != Ours(*second)) == (Standard(*first) != Standard(*second))
    assert len({Ours(*first), Ours(*second)}) == len({Standard(*first), Standard(*second)})
    assert repr(Ours(*first)) == repr(Standard(*first)).replace("Standard", "Ours")
    assert Ours(*first) != Standard(*first)


def test_an_instance_is_immutable_and_works_with_the_functions_for_dataclasses():
    one = Ours("a")
    with pytest.raises(FrozenInstanceError):
        one.size = 2
    assert asdict(replace(one, size=2)) == {"name": "a", "size": 2, "secret": ""}
    assert pickle.loads(pickle.dumps(one)) == one
