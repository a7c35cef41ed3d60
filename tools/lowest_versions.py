"""Print pip requirements that pin each dependency in pyproject.toml to the lowest version that it allows.

They cover the package, its extras for users, and pytest, which loads the package's plugin. Development tools and
indirect dependencies keep their locked versions: `--constraints` prints those.
"""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path
from typing import Final

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT: Final = Path(__file__).parents[1]


def declared(pyproject: Path = ROOT / "pyproject.toml") -> list[Requirement]:
    """Return the requirements that matter to the users of a package."""
    project = tomllib.loads(pyproject.read_text(encoding="utf-8"))["project"]
    found = [Requirement(text) for text in project["dependencies"]]
    for extra, texts in project["optional-dependencies"].items():
        found += [one for one in map(Requirement, texts) if extra not in ("test", "dev") or one.name == "pytest"]
    return found


def lowest(requirement: Requirement) -> str:
    """Return `requirement` pinned to its lower bound. Raises ValueError if it has none."""
    for specifier in requirement.specifier:
        if specifier.operator in (">=", "==", "~="):
            return f"{requirement.name}=={specifier.version}" + (
                f"; {requirement.marker}" if requirement.marker else ""
            )
    raise ValueError(f"{requirement} has no lower bound; declare the oldest version that works in pyproject.toml")


def constraints() -> list[str]:
    """Return the locked versions of all packages other than the declared ones."""
    names = {canonicalize_name(one.name) for one in declared()}
    lines = (ROOT / "requirements" / "locked.txt").read_text(encoding="utf-8").splitlines()
    return [line for line in lines if canonicalize_name(line.partition("==")[0]) not in names]


if __name__ == "__main__":
    print(*(constraints() if "--constraints" in sys.argv[1:] else map(lowest, declared())), sep="\n")
