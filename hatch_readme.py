"""The metadata hook that prepares the README and the project URLs for a package index.

An index shows the README outside the repository, so relative links and images must become absolute.
`DUALMODE_REPOSITORY`, such as https://github.com/OWNER/NAME, supplies the base. If it is not set, the links stay
relative.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface

#: Matches `[text](target)` and `![text](target)` where the target has no scheme and is not an anchor.
LINK = re.compile(r"(!?)(\[[^\]]*\])\((?![a-z]+:|#)([^)]+)\)")


class Readme(MetadataHookInterface):
    """The hatchling hook that supplies the `readme` and `urls` metadata."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Set `readme`, and also `urls` if the repository is known."""
        text = Path(self.root, "README.md").read_text(encoding="utf-8")
        repository = os.environ.get("DUALMODE_REPOSITORY", "").rstrip("/")
        if repository:
            tag = f"v{metadata['version']}"
            text = absolute(text, repository, tag)
            metadata["urls"] = {
                "Source": repository,
                "Documentation": f"{repository}/blob/{tag}/docs/index.md",
                "Changelog": f"{repository}/blob/{tag}/CHANGELOG.md",
                "Issues": f"{repository}/issues",
            }
        metadata["readme"] = {"content-type": "text/markdown", "text": text}


def absolute(text: str, repository: str, tag: str) -> str:
    """Return `text` with absolute links: images point to raw files and other links to rendered pages."""
    return LINK.sub(
        lambda found: f"{found[1]}{found[2]}({repository}/{'raw' if found[1] else 'blob'}/{tag}/{found[3]})", text
    )
