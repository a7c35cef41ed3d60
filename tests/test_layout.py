"""Rules for the test suite's own files."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
IMPORT = re.compile(r"^ *(?:from [\w.]+ )?import (?:\([^)]*|.*)", re.MULTILINE)


def test_nothing_imports_a_test_module() -> None:
    """A test module can then be changed, moved or deleted without breaking another."""
    found = [
        f"{path.relative_to(ROOT)}: {statement}"
        for directory in ("tests", "tools", "benchmarks")
        for path in (ROOT / directory).rglob("*.py")
        for statement in IMPORT.findall(path.read_text(encoding="utf-8"))
        if re.search(r"\btest_", statement)
    ]
    assert found == [], "move the shared code into a helper module beside the tests, or into tests/harness"
