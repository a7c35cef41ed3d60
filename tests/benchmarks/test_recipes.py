"""The benchmark of the Python client's recipes, at the smallest sizes."""

import pytest
from click.testing import CliRunner

from benchmarks.recipes import main


@pytest.mark.slow
@pytest.mark.full
def test_the_benchmark_measures_every_recipe() -> None:
    output = CliRunner().invoke(main, ["--interface=asyncio", "--size=200", "--items=5"], catch_exceptions=False).stdout
    recipes = {line.split()[1].rstrip(",") for line in output.splitlines() if " delayed: " not in line}
    assert recipes == {"transaction", "counter", "queue", "backlog", "mirror", "barrier"}
    assert all(text in output for text in ("0 failed", "none delayed: ", "200 delayed: "))
