"""The quick rows of the program matrix, on the current Python."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.embed.environments import environment
from tests.embed.matrix import KINDS, Kind
from tests.embed.programs import run_program
from tests.harness.python_clients import CannotInstallError


@pytest.mark.full
@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind.is_quick], ids=lambda kind: kind.name)
def test_each_kind_of_host_program_can_start_and_use_a_member(kind: Kind, tmp_path: Path) -> None:
    """Each kind is a program with its packages and interpreter flags. It prints "used" once it has used a member."""
    try:
        python = environment(kind.packages)
    except CannotInstallError as error:
        pytest.skip(f"pip cannot install {', '.join(kind.packages)} here: {error}")
    assert (
        run_program(kind.program, tmp_path, *kind.flags, python=python, is_silent=not kind.may_write_stderr)[-1]
        == "used"
    )
