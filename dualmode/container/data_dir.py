"""The data directory of a member in the image, if the user has not given an absolute one.

Existing data stays where it is. A member without data takes the volume that etcd's or Bitnami's image would use, and
otherwise the image's default, which is lost with the container unless the user has mounted a volume there.
"""

from __future__ import annotations

import errno
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from dualmode import datadir, start
from dualmode.config.load import Loaded
from dualmode.config.resolve import data_dir
from dualmode.container import bitnami
from dualmode.container.users import owner_of
from dualmode.container.volumes import is_on_another_device, volumes_of
from dualmode.errors import ConfigError, StartError
from dualmode.runtime.directories import LOST_AND_FOUND
from dualmode.runtime.ownership import permission_advice

_ETCD_WORKING_DIRECTORY: Final = Path("/var/lib/etcd")


class Selection(NamedTuple):
    """The absolute path of a data directory, and the warnings about a volume that it is not on."""

    path: Path
    notices: tuple[str, ...] = ()


def select(loaded: Loaded) -> Selection:
    """Select the data directory, and change the working directory or the environment so that the start finds it.

    Raises StartError if the member has no data, and cannot write to a volume at etcd's working directory.
    """
    configured = data_dir(loaded.values, loaded.command)
    base = _ETCD_WORKING_DIRECTORY if os.getcwd() == "/" else Path.cwd()
    wanted = base / configured  # where etcd's image would store the data
    if configured.is_absolute() or os.path.exists(configured) or not is_on_another_device(wanted):
        return Selection(_apply_defaults(loaded))

    obstacle = None
    try:
        _create(wanted)  # The image's default yields to a directory that exists, unless it has data.
        os.chdir(base)
    except OSError as error:
        obstacle = error
    path = _apply_defaults(loaded)
    if path == wanted or (obstacle and obstacle.errno == errno.EROFS):  # A read-only volume is not meant for data.
        return Selection(path)

    not_used = f"the volume at {volumes_of(wanted)[0]} is not used"
    to_keep = f"If {path} is on a volume that you keep, pass --data-dir {path}"
    if obstacle is None or not _is_empty(path):
        return Selection(path, (f"{not_used}, because this member's data is in {path}. {to_keep}",))
    problem = f"{not_used}: cannot create {wanted}: {obstacle.strerror}{permission_advice(obstacle)}. {to_keep}"
    if base == _ETCD_WORKING_DIRECTORY:
        raise StartError(problem)
    return Selection(path, (problem,))  # Another working directory may be mounted only for its files.


def _create(directory: Path) -> None:
    """Create `directory` if it is missing, for the owner of its parent if possible. Raises OSError."""
    owner = owner_of(directory)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with suppress(OSError):
        os.chown(directory, *owner)


def _apply_defaults(loaded: Loaded) -> Path:
    """Return the directory that the start will use. Bitnami's volume replaces the image's default if that is empty."""
    is_configured = bool(loaded.values["data-dir"]) or os.path.exists(data_dir(loaded.values, loaded.command))
    may_use_bitnami = not is_configured and bool(volumes_of(bitnami.DATA_DIR))
    try:
        with suppress(ConfigError):  # The start reports both errors.
            start.choose(loaded)
        if may_use_bitnami and _is_empty(data_dir(loaded.values, loaded.command)):
            os.environ["DUALMODE_DEFAULT_DATA_DIR"] = str(bitnami.DATA_DIR)
            return bitnami.DATA_DIR
    except StartError:
        if may_use_bitnami:
            print(
                "dualmode: the volume at Bitnami's path is not used, because the default data dir may have data. "
                f"If it has none, set ETCD_DATA_DIR={bitnami.DATA_DIR}",
                file=sys.stderr,
            )
    return data_dir(loaded.values, loaded.command).absolute()


def _is_empty(directory: Path) -> bool:
    """Return whether a data directory is missing or has no data. Raises StartError if it cannot be read."""
    listing = datadir.read_listing(directory)
    return not listing.member_names and listing.names <= {"member", LOST_AND_FOUND}
