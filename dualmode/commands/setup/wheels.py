"""The program that the hosts install. There is no I/O here."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from typing import Final

from dualmode.commands.manual_files import INSTALLED_DIRECTORY
from dualmode.commands.setup.host.manifest import BACKUP_UNITS, MEMBER_UNIT
from dualmode.commands.setup.host.program import unpack
from dualmode.commands.setup.host.rules import version

#: The first release whose members report what they have loaded.
_OLDEST_RELEASE: Final = "0.13.0"


class Wheels:
    """The wheels of dualmode and its dependencies, by file name."""

    def __init__(self, files: Mapping[str, bytes]) -> None:
        """Raises ValueError unless there is one wheel of dualmode, of a release that `setup` can install."""
        projects = [name.partition("-")[0].lower() for name in files]
        if "dualmode" not in projects or len(set(projects)) != len(projects):
            raise ValueError(
                "--wheels must be a directory with one wheel each of dualmode and its dependencies; see "
                "`dualmode help systemd`"
            )
        self.files = dict(sorted(files.items()))
        own = unpack(list(files.values())[projects.index("dualmode")])
        constants = dict(re.findall(r'^(\w+)[^=\n]*= "(.*)"', own["dualmode/version.py"].decode(), re.MULTILINE))
        self.release = constants["__version__"]
        if version(self.release) < version(_OLDEST_RELEASE):
            raise ValueError(f"`setup` cannot install dualmode {self.release}, only {_OLDEST_RELEASE} or later")
        self.oldest_peer = constants["OLDEST_PEER"]
        #: A release's own units, because those of another may pass flags that it lacks.
        self.units = {name: own[f"dualmode/{INSTALLED_DIRECTORY}/conf/{name}"] for name in (MEMBER_UNIT, *BACKUP_UNITS)}
        self.reports_proxies = "dualmode/loaded.py" in own
        self.digest = hashlib.sha256(b"".join(self.files.values())).hexdigest()[:12]
