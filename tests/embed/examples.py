"""Extract the Python examples of the README and of the Python guide into runnable files.

An example is a `python` block, and its output is the `text` block that follows before the next heading or example.
Fragments and signatures are `py` blocks, which are not run.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).parents[2]
PAGES: Final = ("README.md", *sorted(f"docs/{page.name}" for page in (ROOT / "docs").glob("python*.md")))
_EXAMPLE: Final = re.compile(
    r"^```python\n(.*?)^```\n(?:(?:(?!#|```)[^\n]*\n)*```text\n(.*?)^```)?", re.DOTALL | re.MULTILINE
)
#: The address in the examples, which a test replaces with its member's.
ENDPOINT: Final = "localhost:2379"

#: A script that runs several examples in one process, so that they share imports and a member, which it empties for
#: each. Its arguments are the package's location and the files. It saves what each prints beside it, as NAME.out.
RUNNER: Final = f"""
import contextlib, pathlib, sys, dualmode
assert dualmode.__file__.startswith(sys.argv[1]), dualmode.__file__
with dualmode.Member() as member, member.client() as etcd:
    for path in map(pathlib.Path, sys.argv[2:]):
        print(path, flush=True)
        etcd.delete_prefix("")
        text = path.read_text(encoding="utf-8").replace({ENDPOINT!r}, member.url)
        with path.with_suffix(".out").open("w", encoding="utf-8") as output, contextlib.redirect_stdout(output):
            exec(compile(text, path, "exec"), {{"__name__": "__main__"}})
"""


class Example(NamedTuple):
    """An example, which is named after its page and line. `output` is None if the page shows none."""

    name: str
    source: str
    output: str | None

    @property
    def is_test(self) -> bool:
        return bool(re.search(r"^def test_", self.source, re.MULTILINE))

    @property
    def is_service(self) -> bool:
        """Whether the example does not exit, and so needs a test of its own."""
        return self.source.startswith("# Runs until you stop it.")

    def write(self, directory: Path) -> Path:
        file = directory / f"{'test_' if self.is_test else ''}{self.name}.py"
        file.write_text(self.source, encoding="utf-8")
        return file


def examples(*pages: str) -> list[Example]:
    """Return the examples of `pages`, by default of all."""
    found = []
    for page in pages or PAGES:
        text = (ROOT / page).read_text(encoding="utf-8")
        for block in _EXAMPLE.finditer(text):
            line = text.count("\n", 0, block.start()) + 1
            found.append(Example(f"{Path(page).stem.replace('-', '_')}_{line}", block[1], block[2]))
    return found


def service_of(page: str, url: str) -> Example:
    """Return the service on a page, changed to use the member at `url`."""
    [service] = [one for one in examples(page) if one.is_service]
    return service._replace(source=service.source.replace(ENDPOINT, url))


def write_examples(directory: Path) -> tuple[list[Path], list[Path]]:
    """Write each example that exits by itself to a file. Return the programs and the tests."""
    programs = [one.write(directory) for one in examples() if not one.is_test and not one.is_service]
    return programs, [one.write(directory) for one in examples() if one.is_test]
