"""Under the name `etcdutl`, dualmode behaves like etcdutl on snapshots and data directories."""

from __future__ import annotations

import io
import re
import subprocess
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from dualmode.ctl.etcdutl import UTL
from dualmode.ctl.program import main
from dualmode.member.offline import data_dirs as offline
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc.store import Store
from tests.harness.servers import ETCDUTL
from tests.system.interop.etcd_help import missing_commands_and_flags

pytestmark = pytest.mark.interop

FORMATS = ("simple", "json", "fields", "protobuf", "table", "nonsense")
RESTORE = "snapshot restore copied.db --skip-hash-check"
#: Run in order, in one directory per program, because a command may use the output of an earlier one.
COMMANDS = (
    *(f"snapshot status copied.db -w {output_format}" for output_format in FORMATS),
    "snapshot status",
    "snapshot status a b",
    "snapshot status none.db",
    "snapshot save s.db",
    f"{RESTORE} --data-dir restored -w protobuf",  # nothing is printed in any form
    f"{RESTORE} --data-dir restored",
    f"{RESTORE} --data-dir other-log --wal-dir log",
    f"{RESTORE} --data-dir none --wal-dir log",
    f"{RESTORE} --data-dir none --initial-advertise-peer-urls nonsense",
    "snapshot restore --data-dir none",
    "snapshot restore copied.db --data-dir none",
    *(f"defrag --data-dir restored -w {output_format}" for output_format in FORMATS),
    "def --data-dir restored",
    "defrag",
    "defrag --frob",
    "backup --data-dir restored --backup-dir backup -w nonsense",
    "backup --data-dir other-log --wal-dir log --backup-dir other-backup --backup-wal-dir backup-log",
    "backup",
    "backup --data-dir restored",
    "version -w json",
    "frob",
    "vers ion",
    "",
    "help",
)
#: Commands with the same exit code but a different error message.
DIFFERENT_MESSAGES = {
    f"{RESTORE} --data-dir none --initial-advertise-peer-urls http://localhost:1": "etcdutl resolves the host",
    f"{RESTORE} --data-dir none --name other": "dualmode also lists the known names",
    "snapshot restore none.db --data-dir none": "one reports open, the other stat",
    "backup --data-dir restored --backup-dir backup": "etcdutl logs it with a stack trace",
    "backup --data-dir none --backup-dir none-backup": "etcdutl logs it with a stack trace",
}
#: Additions in 3.5.30 compared with 3.5.1.
NEWER_FLAGS = {
    ("check",): {"write-out"},
    ("check", "v2store"): {"data-dir", "wal-dir"},
    ("snapshot", "restore"): {"bump-revision", "initial-memory-map-size", "mark-compacted"},
}


@pytest.fixture
def directories(tmp_path: Path) -> tuple[Path, Path]:
    """One directory per program, with a data directory's database in `copied.db`, which has no trailing hash."""
    backend = Backend.open(tmp_path / "store")
    store = Store(backend)
    store.begin_batch()
    for number in range(300):
        store.put(b"%d" % (number % 200), b"v" * number)
    store.end_batch(9, 4)
    file = io.BytesIO()
    dump(backend.view(), b'{"voters":[48879],"auto_leave":false}', Writer(file))
    backend.close()
    paths = tmp_path / "etcdutl", tmp_path / "dualmode"
    for directory in paths:
        directory.mkdir()
        (directory / "copied.db").write_bytes(file.getvalue())
    return paths


def normalize(code: int, out: str, error: str) -> tuple[int, str, list[str]]:
    """Normalize a result by dropping log lines and help text, which differ between the programs."""
    out = re.sub(r"(?s)^Usage:.*", "<help>", re.sub(r"3\.\d(\.\d+)?", "<version>", out))
    return code, out, sorted({line for line in error.splitlines() if line.startswith("Error: ")})


@pytest.mark.full
def test_every_command_matches_etcdutl(
    directories: tuple[Path, Path], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Exit status, output and errors are equal. For the commands in DIFFERENT_MESSAGES, the error text may differ."""
    differences = []
    etcdutl_directory, dualmode_directory = directories
    for command in (*COMMANDS, *DIFFERENT_MESSAGES):
        result = subprocess.run([ETCDUTL, *command.split()], cwd=etcdutl_directory, capture_output=True, text=True)
        monkeypatch.chdir(dualmode_directory)
        with capture_logs():
            code = main(["--print-as=3.5", *command.split()], lambda: offline, "etcdutl")
        tested = normalize(code, *capsys.readouterr())
        expected = normalize(result.returncode, result.stdout, result.stderr)
        if tested[:2] != expected[:2] or (command not in DIFFERENT_MESSAGES and tested != expected):
            differences.append(f"{command}\netcdutl: {expected}\ndualmode: {tested}")
    assert not differences, "\n\n".join(differences)
    created = {"restored", "other-log", "log", "backup", "other-backup", "backup-log"}
    assert {path.name for path in dualmode_directory.iterdir()} == {"copied.db", *created}


def test_every_command_and_flag_of_etcdutl_is_supported() -> None:
    assert missing_commands_and_flags(UTL, ETCDUTL, NEWER_FLAGS) == []
