"""The files that make up the manual. The build runs this module by its path, so it imports nothing from the package."""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from typing import Final

#: The directory of the installed package that has the files, laid out as in the repository.
INSTALLED_DIRECTORY: Final = "manual-files"

#: These leave out what a user may keep in conf/, such as keys and Compose's .env.
_PATTERNS: Final = ("docs/**/*.md", "conf/*.yml", "conf/*.service", "conf/*.timer", "conf/helm/**/*")
_LINK_UPWARD: Final = re.compile(r"\]\((\.\./[^)#]+)")


def manual_files(root: Path) -> list[str]:
    """Return the pages, the example configurations and the files that pages link to, relative to `root`."""
    names = {file.relative_to(root).as_posix() for pattern in _PATTERNS for file in root.glob(pattern)}
    for page in [name for name in names if name.startswith("docs/")]:
        links = _LINK_UPWARD.findall((root / page).read_text(encoding="utf-8"))
        names.update(posixpath.normpath(posixpath.join(posixpath.dirname(page), link)) for link in links)
    return sorted(name for name in names if (root / name).is_file())
