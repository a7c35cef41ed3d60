"""Extract the Python examples of the README and of the Python guide into runnable files."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
PAGES: Final = ("README.md", *sorted(f"docs/{page.name}" for page in (ROOT / "docs").glob("python*.md")))
EXAMPLE: Final = re.compile(r"^```python\n(.*?)^```", re.DOTALL | re.MULTILINE)

#: A script that runs several examples in one process, so that they share imports. Its arguments are the package's
#: location and the files. It replaces `localhost:2379` with the URL of a member.
RUNNER: Final = """
import sys, dualmode
assert dualmode.__file__.startswith(sys.argv[1]), dualmode.__file__
with dualmode.Member() as member:
    for path in sys.argv[2:]:
        print(path, flush=True)
        with open(path, encoding="utf-8") as file:
            text = file.read().replace("localhost:2379", member.url)
        exec(compile(text, path, "exec"), {"__name__": "__main__"})
"""


def write_examples(directory: Path) -> tuple[list[Path], list[Path]]:
    """Write each example to a file named after its page and line. Return the programs and the tests."""
    programs, tests = [], []
    for page in PAGES:
        text = (ROOT / page).read_text(encoding="utf-8")
        for found in EXAMPLE.finditer(text):
            line = text.count("\n", 0, found.start()) + 1
            is_test = re.search(r"^def test_", found[1], re.MULTILINE)
            file = directory / f"{'test_' if is_test else ''}{Path(page).stem.replace('-', '_')}_{line}.py"
            file.write_text(found[1], encoding="utf-8")
            (tests if is_test else programs).append(file)
    return programs, tests
