"""Take a machine out of service: stop its units, delete its secrets, and on request all else that `setup` has made."""

from __future__ import annotations

import json
import pwd
import shutil
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from dualmode.commands.setup.host import file_texts, machine, undo
from dualmode.commands.setup.host.manifest import (
    APPLIED,
    BACKUP_UNITS,
    BUCKET_VARIABLES,
    CONFIGURATION,
    DATA,
    DEFAULT_BACKUPS,
    MEMBER_OPTIONS,
    MEMBER_UNIT,
    NOTES,
    PAIRS,
    PASSWORDS,
    PROXY_DATA,
    PROXY_OPTIONS,
    PROXY_PAIRS,
    STATE_DIRECTORY,
    TLS,
    VARIABLES,
    Manifest,
)

UNINSTALL: Final = "--uninstall"
DELETE_DATA: Final = "--delete-data"
DELETE_BACKUPS: Final = "--delete-backups"
ACCEPT_OTHER_CLUSTER: Final = "--accept-other-cluster"
#: Names the cluster of the data and the backups. It is beside the data, so that it outlasts the installation.
RECORD: Final = STATE_DIRECTORY / "owner.json"
_TLS_NAMES: Final = (
    *(f"{name}{end}.pem" for name in (*PAIRS, *PROXY_PAIRS) for end in ("", "-key")),
    *("ca.pem", "crl.pem", PASSWORDS),
)


def active_units(units: Iterable[str]) -> list[str]:
    """Return the units that run, or that would start again."""
    states = {unit: machine.unit_state(unit) for unit in units}
    return [
        unit for unit, one in states.items() if one["ActiveState"] != "inactive" or one["UnitFileState"] == "enabled"
    ]


def stop(units: Iterable[str]) -> bool:
    """Stop and disable units in this order, and return whether any needed it."""
    for unit in (active := active_units(units)):
        machine.run("systemctl", "disable", "--now", unit)
        if machine.unit_state(unit)["ActiveState"] == "failed":
            machine.run("systemctl", "reset-failed", unit)
    return bool(active)


def secrets() -> list[Path]:
    """Return the keys, the passwords and the bucket's credentials that host files have written."""
    if not TLS.is_symlink():
        return []
    files = [VARIABLES, BUCKET_VARIABLES, CONFIGURATION / "cluster.yml", PROXY_OPTIONS, undo.RECORD]
    for directory in CONFIGURATION.glob("tls.????????"):  # An operator may have put the only copy of a key there.
        own = [file for file in directory.iterdir() if file.name.strip(".").removesuffix(".new") in _TLS_NAMES]
        files += [directory] if len(own) == len(list(directory.iterdir())) else own
    return [*filter(Path.exists, files), TLS]


def _delete(paths: Iterable[Path]) -> None:
    """Delete files, links and directories."""
    for path in paths:
        shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink(missing_ok=True)


class Removal:
    """What a machine has stored, and for which cluster. Create this before client.env is deleted."""

    def __init__(self, file: Manifest, variables: bytes) -> None:
        """`variables` are those in the host file, which count if the machine has no record of its own."""
        record, applied = machine.read(RECORD), machine.read(APPLIED)
        is_set_up_by_hand_since = MEMBER_OPTIONS.exists() and not applied
        #: The file that the disk names as the owner of its data, if that is known.
        self.recorded_owner = Manifest.from_json(record) if record and not is_set_up_by_hand_since else None
        #: The last file that was applied here, if that is known.
        self.owner = Manifest.from_json(applied) if applied else self.recorded_owner
        self._data = list(dict.fromkeys([DATA, *map(Path, (self.owner or file).directories)]))
        found = file_texts.read_variables((machine.read(VARIABLES) or variables).decode())
        self._location = found.get("BACKUP_LOCATION", str(DEFAULT_BACKUPS))
        if record and not VARIABLES.exists():
            self._location = json.loads(record)["backup_location"]

    @property
    def data(self) -> list[Path]:
        """What `DELETE_DATA` deletes."""
        return [one for one in _own_entries(self._data) if not Path(self._location).is_relative_to(one)]

    @property
    def backups(self) -> list[Path]:
        """What `DELETE_BACKUPS` deletes."""
        return _own_entries([DEFAULT_BACKUPS])

    def remember(self) -> None:
        """Record whose data and backups are here, and where they are. Another cluster's data keeps its record."""
        owner, recorded = self.owner, self.recorded_owner
        if not owner or (recorded and self.data and set(recorded.authorities).isdisjoint(owner.authorities)):
            return
        # The disk may be full or broken, so a file that changes none of this must not write to it.
        lasting = Manifest(owner.host, [], authorities=owner.authorities, directories=owner.directories)
        record = json.dumps(json.loads(lasting.to_json()) | {"backup_location": self._location}).encode()
        if record != machine.read(RECORD):
            machine.write(RECORD, record, 0o600)

    def delete(self, steps: Mapping[str, list[Path]]) -> Iterator[str]:
        """Delete the paths of each named step, and record what stays. Yield each change once it is made.

        The record needs space, so the data and the keys go first. It replaces client.env and the applied file, so it is
        written before those go. A repeated run finds the rest through `TLS`.
        """
        for name, paths in steps.items():
            try:
                _delete(path for path in paths if path not in (VARIABLES, TLS, APPLIED))
            except OSError as error:
                yield f"may have deleted part of the {name}"
                raise OSError(
                    f"cannot delete the {name} ({error}), so keys may still be there. Unmount any disk that is in the "
                    "way, or make it writable, and repeat this command"
                ) from error
            yield from [f"deleted the {name}"] * bool(paths)
        try:
            self.remember()
        except OSError as error:
            raise OSError(
                f"cannot write {RECORD} ({error}), so {VARIABLES}, which may have a bucket's credentials, is still "
                "there. Make that disk writable, and repeat this command"
            ) from error
        _delete(path for paths in steps.values() for path in paths)

    def uninstall(self, deletes_data: bool, deletes_backups: bool, is_dry_run: bool) -> Iterator[str]:
        """Stop the units, and delete them with the program and the settings. Yield each change once it is made."""
        if not APPLIED.exists() and (machine.UNITS / MEMBER_UNIT).exists():
            raise ValueError("`setup` has not set up this machine, so remove its units yourself")
        units = [*reversed(BACKUP_UNITS), MEMBER_UNIT]
        yield from ["stopped the units"] * bool(active_units(units) if is_dry_run else stop(units))
        steps = {
            "data": self.data * deletes_data,
            f"backups in {DEFAULT_BACKUPS}": self.backups * deletes_backups,
            "keys": secrets(),
            "program": _installed_files() if APPLIED.exists() else [],
        }
        if is_dry_run:
            yield from (f"deleted the {name}" for name, paths in steps.items() if paths)
            return
        yield from self.delete(steps)
        machine.run("systemctl", "daemon-reload")
        if not self._kept_directories():
            RECORD.unlink(missing_ok=True)

    def remaining(self) -> list[str]:
        """Return a line for each place that may still have secrets."""
        lines = self._kept_directories()
        if "://" in self._location:
            lines.append(f"{self._location} has backups, and the bucket's credentials stay valid")
        public = (APPLIED, NOTES, MEMBER_OPTIONS, file_texts.FOUNDED)
        lines += [f"{one} may have keys" for one in sorted(CONFIGURATION.glob("[!.]*")) if one not in public]
        return [f"kept: {line}" for line in lines]

    def _kept_directories(self) -> list[str]:
        places = {f"{one} has the data: all values and password hashes": one for one in self._data}
        places |= {f"{one} has backups of the data": Path(one) for one in (str(DEFAULT_BACKUPS), self._location)}
        return [text for text, path in places.items() if path.is_dir() and set(path.iterdir()) - {RECORD}]


def _own_entries(directories: Iterable[Path]) -> list[Path]:
    """Return what the member's user has in these directories, which other programs may share."""
    owners = [one.pw_uid for one in pwd.getpwall() if one.pw_name == machine.USER]
    entries = [one for directory in directories if directory.is_dir() for one in directory.iterdir()]
    return [one for one in entries if one.lstat().st_uid in owners and one.name != "lost+found"]


def _installed_files() -> list[Path]:
    """Return the units, the program and the settings. `APPLIED` is last, since it permits an interrupted removal."""
    files = [machine.UNITS / unit for unit in (MEMBER_UNIT, *BACKUP_UNITS)]
    files += [machine.DROP_IN, machine.BUILDS, PROXY_DATA, MEMBER_OPTIONS, NOTES, file_texts.FOUNDED]
    program = [machine.PROGRAM] * machine.PROGRAM.resolve().is_relative_to(machine.BUILDS.resolve())
    return [*program, *files, *CONFIGURATION.glob(".restart-*"), APPLIED]
