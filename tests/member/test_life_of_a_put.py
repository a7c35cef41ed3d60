"""Every function that docs/architecture.md names on the path of a Put exists."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
STEP = re.compile(r"^\d+\. `(dualmode/[\w/]+\.py)` `([\w.]+)`", re.MULTILINE)


@pytest.mark.parametrize("heading", ["The path of a request", "The life of a Put in a cluster"])
def test_every_function_named_in_the_architecture_page_exists(heading: str) -> None:
    page = (ROOT / "docs" / "architecture.md").read_text()
    steps = STEP.findall(page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0])
    assert steps
    for file, function in steps:
        source = (ROOT / file).read_text()
        for name in function.split("."):
            assert re.search(rf"^\s*(class|def|async def) {name}\b", source, re.MULTILINE), (file, function)
