"""One trial of the damage matrix: damage a copy of a data directory, start it twice, read it and back it up."""

from __future__ import annotations

import json
import os
import re
import shutil
import zlib
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

import grpc

from dualmode.storage.failures import CORRUPTION_MARKER
from tests.campaigns.damage.directories import Base, Member, backup_digest, copy_sparse, read_facts
from tests.harness.processes import ServerFailedError
from tests.harness.waiting import eventually
from tests.system.formats.facts import MemberConnection

DAMAGES: Final = ("missing", "truncated", "bit flip", "zeroed sector")
#: The kinds of file that hold data or say where it is. Seeds beyond the full matrix draw from these.
_DATA_KINDS: Final = (
    "last segment",
    "older segment",
    "store/N.sst",
    "store/N.blob",
    "store/MANIFEST-N",
    "store/rows.sqlite",
    "store/rows.sqlite-wal",
)
_SECTOR_BYTES: Final = 512

COMPLETE: Final = "complete"
REFUSED: Final = "refused to start"
EXITED: Final = "exited on reading"


class ViolationError(Exception):
    """An outcome other than complete data or a named failure."""


@dataclass(frozen=True)
class Trial:
    """A cell of the matrix. The seed chooses the file of that kind and the position in it."""

    seed: int
    base: Base
    kind: str
    damage: str

    def __str__(self) -> str:
        return f"seed {self.seed}: {self.base.name}, {self.kind}, {self.damage}"


def files_by_kind(data_dir: Path) -> dict[str, list[Path]]:
    """Group the files and directories of a member by their names without numbers."""
    member_dir = data_dir / "member"
    last_segment = max(member_dir.glob("wal/*.wal"))
    kinds: dict[str, list[Path]] = {}
    for path in sorted(member_dir.rglob("*")):
        kind = re.sub(r"\d+", "N", re.sub(r"^store-[0-9a-f]+", "store", str(path.relative_to(member_dir))))
        if path.suffix == ".wal":
            kind = "last segment" if path == last_segment else "older segment"
        kinds.setdefault(kind, []).append(path)
    return kinds


def plan(bases: list[Base], seeds: range) -> list[Trial]:
    """Return the trials for `seeds`. The first seeds cover every cell once; later ones revisit the data files."""
    cells = [
        (base, kind, damage)
        for base in bases
        for kind, paths in files_by_kind(base.path).items()
        for damage in (DAMAGES if paths[0].is_file() and paths[0].stat().st_size else DAMAGES[:1])
    ]
    data_cells = [cell for cell in cells if cell[1] in _DATA_KINDS]
    return [Trial(seed, *(cells[seed] if seed < len(cells) else Random(seed).choice(data_cells))) for seed in seeds]


def _damage(path: Path, damage: str, random: Random) -> None:
    if damage == "missing":
        shutil.rmtree(path) if path.is_dir() else path.unlink()
        return
    with path.open("r+b") as file:
        content = file.read()
        written_bytes = len(content.rstrip(b"\0")) or len(content)
        # The end of a file is where damage most resembles a crash.
        low = max(0, written_bytes - 4 * _SECTOR_BYTES) if random.random() < 0.4 else 0
        offset = random.randrange(low, written_bytes)
        if damage == "truncated":
            file.truncate(offset)
        elif damage == "bit flip":
            os.pwrite(file.fileno(), bytes([content[offset] ^ 1 << random.randrange(8)]), offset)
        else:
            start = offset - offset % _SECTOR_BYTES
            os.pwrite(file.fileno(), bytes(min(_SECTOR_BYTES, len(content) - start)), start)


def _data_files(data_dir: Path) -> dict[Path, int]:
    paths = (path for path in data_dir.rglob("*") if path.suffix in (".sst", ".blob", ".sqlite", ".sqlite-wal", ".wal"))
    return {path: zlib.crc32(path.read_bytes()) for path in paths}


def _markers(data_dir: Path) -> list[Path]:
    return list(data_dir.glob(f"member/*/{CORRUPTION_MARKER}"))


def run(trial: Trial, work: Path) -> tuple[str, str]:
    """Return the outcomes of the two starts. Raises `ViolationError`, and leaves its files in `work` in that case."""
    directory = work / f"trial-{trial.seed}"
    directory.mkdir()
    data_dir, random = directory / "data", Random(trial.seed)
    copy_sparse(trial.base.path, data_dir)
    _damage(random.choice(files_by_kind(data_dir)[trial.kind]), trial.damage, random)
    first, second = (_start_and_read(trial.base, data_dir, name) for name in ("first", "second"))
    if first == EXITED and second == EXITED:
        raise ViolationError("the member reported healthy again after it had found corruption")
    shutil.rmtree(directory)
    return first, second


def _start_and_read(base: Base, data_dir: Path, name: str) -> str:
    member, before, markers = Member(data_dir, name), _data_files(data_dir), _markers(data_dir)
    try:
        member.process.start()
    except ServerFailedError:
        log = _check_names_failure(member, data_dir)
        # A member that has opened its store may find the damage while it replays the log or compacts.
        if _markers(data_dir) == markers and not before.items() <= _data_files(data_dir).items():
            raise ViolationError(f"a refused start changed data files: {log}") from None
        return REFUSED
    with member.process, MemberConnection(member.target) as connection:
        has_failed = False
        for what, read, expected in (
            ("data", lambda: read_facts(connection), base.facts),
            ("backup", lambda: backup_digest(connection, data_dir.with_name("backup.db")), base.backup_digest),
        ):
            try:
                if read() != expected:
                    raise ViolationError(f"the {name} start served wrong or incomplete {what}")
            except grpc.RpcError:
                has_failed = True
        if not has_failed:
            return COMPLETE
        try:
            eventually(lambda: not member.process.is_alive, "the member exits")
        except AssertionError:
            raise ViolationError("a read failed and the member kept running") from None
    _check_names_failure(member, data_dir)
    return EXITED


def _check_names_failure(member: Member, data_dir: Path) -> str:
    """Return the member's last message, which must name a path in the data directory."""
    lines = member.process.log_path.read_text(errors="replace").splitlines() or [""]
    last = json.loads(lines[-1])["msg"] if lines[-1].startswith("{") else lines[-1]
    if str(data_dir) not in last:
        raise ViolationError(f"the failure is not named: {lines[-1][:500]}")
    return str(last)
