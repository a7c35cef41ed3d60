"""Which functions to mutate, and which tests are nearest to them."""

import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

PACKAGE = "dualmode"
#: Their tests are expensive, so importing a module does not make them near to it.
_DISTANT = ("tests/system/", "tests/campaigns/")
_HUNK = re.compile(r"@@ \S+ \+(\d+)(?:,(\d+))? @@")


class CampaignError(Exception):
    """The campaign cannot run. The message names the cause and the remedy."""


def git(root: Path, *arguments: str) -> str:
    """Return the output of a git command. Raises CampaignError if it fails."""
    result = subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, timeout=60)
    if result.returncode:
        raise CampaignError(f"`git {' '.join(arguments)}` failed: {result.stderr.strip()}")
    return result.stdout


def checkout_files(root: Path) -> list[str]:
    """Return the files that git does not ignore, whether or not they are committed."""
    names = git(root, "ls-files", "--cached", "--others", "--exclude-standard").splitlines()
    return sorted({name for name in names if (root / name).is_file()})


def changed_lines(root: Path, commit: str) -> dict[str, set[int]]:
    """Return the lines of each Python file that differ from a commit. A deletion counts for the line before it."""
    try:
        git(root, "rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}")
    except CampaignError:
        raise CampaignError(f"There is no commit {commit}. Pass one that `git log` lists to --since.") from None
    changed: dict[str, set[int]] = {}
    lines: set[int] = set()
    for line in git(root, "diff", "-U0", "-M", "--no-prefix", "--no-color", commit, "--", "*.py").split("\n"):
        if line.startswith("+++ "):
            lines = changed.setdefault(line[4:], set())
        elif hunk := _HUNK.match(line):
            lines.update(range(int(hunk[1]), int(hunk[1]) + max(int(hunk[2] or 1), 1)))
    for name in git(root, "ls-files", "--others", "--exclude-standard", "*.py").splitlines():
        changed[name] = set(range(1, (root / name).read_text().count("\n") + 2))
    return changed


def is_selected(path: str, prefixes: Sequence[str]) -> bool:
    """Return whether a file is one of the prefixes, or is in one of them."""
    return any(Path(path).is_relative_to(prefix) for prefix in prefixes)


def distance(module: str, test_file: str, test_source: str) -> int | None:
    """Return how near a test file is to a module, or None if it is not.

    The module's own tests come first, then those that import it, those of its package, and those of a package above.
    """
    source, test = Path(module), Path(test_file)
    is_beside = source.parent.parts[1:] == test.parent.parts[1:]
    if is_beside and test.stem.startswith(f"test_{source.stem}"):
        return 0
    package = ".".join(source.parent.parts)
    imports = rf"^from {package}(\.{source.stem} import| import .*\b{source.stem}\b)"
    if package in test_source and not test_file.startswith(_DISTANT) and re.search(imports, test_source, re.MULTILINE):
        return 1
    if is_beside:
        return 2
    is_above = len(test.parts) > 2 and source.is_relative_to(Path(PACKAGE, *test.parent.parts[1:]))
    return 3 if is_above else None
