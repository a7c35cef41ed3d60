"""The `snapshot` commands: the arguments they pass on, their output and their errors."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any

import pytest

from dualmode.ctl.program import main
from dualmode.ctl.terminal.progress import ProgressPrinter
from dualmode.errors import StartError
from tests.ctl.fake_offline_tools import FakeOfflineTools
from tests.storage.bbolt.trees import written


def test_restore_passes_on_its_flags(capsys: pytest.CaptureFixture[str]) -> None:
    """The fake records the options as `plan`, and reports 3 records, revision 8 and a missing lease 0xa."""
    tools = FakeOfflineTools()
    code = tools.run(
        "restore", "s.db", "--name=b", "--initial-cluster=a=http://a:1,b=http://b:1,b=http://b:2",
        "--initial-cluster-token=t", "--initial-advertise-peer-urls=http://b:2,http://b:1", "--wal-dir=w",
        "--skip-hash-check", "--bump-revision=5", "--mark-compacted",
    )  # fmt: skip
    assert code == 0
    assert tools.source == Path("s.db")
    assert tools.plan == {
        "data_dir": Path("b.etcd"),
        "wal_dir": Path("w"),
        "name": "b",
        "initial_cluster": {"a": ["http://a:1"], "b": ["http://b:1", "http://b:2"]},
        "cluster_token": "t",
        "advertise_peer_urls": ["http://b:1", "http://b:2"],
        "skip_hash_check": True,
        "bump_revision": 5,
        "raises_term": False,
        "storage_engine": "auto",
    }
    assert capsys.readouterr().err == (
        "warning: some keys are attached to lease a, which does not exist; they will not expire\n"
        "restored 3 records up to revision 8 into b.etcd\n"
    )


def test_restore_defaults_match_etcdutl() -> None:
    tools = FakeOfflineTools()
    assert tools.run("restore", "s.db", "--data-dir", "d") == 0
    assert tools.plan == {
        "data_dir": Path("d"),
        "wal_dir": None,
        "name": "default",
        "initial_cluster": {"default": ["http://localhost:2380"]},
        "cluster_token": "etcd-cluster",
        "advertise_peer_urls": ["http://localhost:2380"],
        "skip_hash_check": False,
        "bump_revision": 0,
        "raises_term": False,
        "storage_engine": "auto",
    }


def test_import_passes_on_its_directories_and_prints_a_summary(capsys: pytest.CaptureFixture[str]) -> None:
    """The fake records the source, the target and their WAL directories, and returns the figures printed below."""
    tools = FakeOfflineTools()
    assert tools.run("import", "old", "new", "--wal-dir=w") == 0
    assert tools.directories == (Path("old"), Path("new"), Path("w"), None)
    stderr = capsys.readouterr().err
    assert "imported member ab of cluster cd into new: 3 records up to revision 8; 5 more log" in stderr
    assert "it is one of 3 members" in stderr


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["restore"], "requires exactly one argument"),
        (["restore", "s.db", "--bump-revision=1"], "must be used together"),
        (["restore", "s.db", "--mark-compacted"], "must be used together"),
        (["restore", "s.db", "--bump-revision=-1", "--mark-compacted"], "not in the range"),
        (["restore", "s.db", "--initial-cluster=nonsense"], 'invalid member "nonsense"'),
        (["restore", "s.db", "--initial-advertise-peer-urls=ftp://a:1"], "URL scheme must be"),
        (["save", "s.db", "--endpoints=a:1,b:1"], "one selected node"),
        (["status", "s.db", "-w", "nonsense"], "unsupported output format"),
    ],
)
def test_invalid_arguments_are_usage_errors(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert FakeOfflineTools().run(*arguments) == 2
    assert message in capsys.readouterr().err


def test_a_failed_restore_is_reported_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert FakeOfflineTools(StartError('data-dir "d" not empty or could not be read')).run("restore", "s.db") == 1
    assert capsys.readouterr().err == 'Error: data-dir "d" not empty or could not be read\n'


def test_status_summarises_a_snapshot_and_detects_a_damaged_page(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """`written` builds a bbolt file of three 4 KiB pages with two keys, one of them at revision 9."""
    data = written({b"key": {bytes(7) + b"\x09_" + bytes(8): b"v"}, b"meta": {b"k": b"v"}})
    file = tmp_path / "s.db"
    # With and without the hash that `save` appends.
    for content in (data, data + hashlib.sha256(data).digest()):
        file.write_bytes(content)
        assert FakeOfflineTools().run("status", str(file)) == 0
        assert capsys.readouterr().out.endswith(", 9, 2, 12 kB\n")
    damaged = bytearray(data)
    damaged[2 * 4096] ^= 1
    file.write_bytes(damaged)
    assert FakeOfflineTools().run("status", str(file)) == 1
    assert capsys.readouterr().err.startswith(f"Error: snapshot file integrity check failed: {file}: page 2: ")


def test_status_refuses_a_file_with_a_hash_mismatch(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    data = written({b"key": {bytes(7) + b"\x09_" + bytes(8): b"a long value"}, b"meta": {b"k": b"v"}})
    file = tmp_path / "s.db"
    file.write_bytes(data.replace(b"a long value", b"a lonG value") + hashlib.sha256(data).digest())
    assert FakeOfflineTools().run("status", str(file)) == 1
    output = capsys.readouterr()
    assert output.out == ""
    assert output.err.startswith(f"Error: snapshot file integrity check failed: {file}: expected sha256 [")


@pytest.mark.parametrize(
    ("content", "message"), [(None, "no such file or directory"), (b"", "file is empty"), (b"x", "invalid database")]
)
def test_status_refuses_a_file_that_is_not_a_database(
    tmp_path: Path, content: bytes | None, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "s.db"
    if content is not None:
        file.write_bytes(content)
    assert FakeOfflineTools().run("status", str(file)) == 1
    assert message in capsys.readouterr().err


@pytest.mark.slow
def test_save_reports_an_unreachable_server(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert FakeOfflineTools().run("save", str(tmp_path / "s.db"), "--endpoints=127.0.0.1:1") == 5, (
        "etcdctl exits with status 5"
    )
    assert "Error: cannot take a snapshot from http://127.0.0.1:1: " in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_save_requires_a_single_endpoint(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    words = ["snapshot", "save", str(tmp_path / "s.db"), "--endpoints=127.0.0.1:1,127.0.0.1:2"]
    assert main(words, lambda: None, "dualmode ctl") == 5
    expected = "Error: snapshot must be requested to one selected node, not multiple [127.0.0.1:1 127.0.0.1:2]\n"
    assert capsys.readouterr().err == expected


def test_progress_is_reported_periodically(capsys: pytest.CaptureFixture[str]) -> None:
    progress = ProgressPrinter()
    progress("reading", None)
    progress("reading", 5)
    assert capsys.readouterr().err == ""
    progress = ProgressPrinter(interval_seconds=0.0)
    progress("reading", 6)
    assert capsys.readouterr().err == "reading: 6\n"


def test_help_lists_the_subcommands(capsys: pytest.CaptureFixture[str]) -> None:
    assert FakeOfflineTools().run("--help") == 0
    assert "restore" in capsys.readouterr().out


def test_save_reads_etcdctl_environment_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[tuple[Any, ...]] = []
    monkeypatch.setattr("dualmode.ctl.backup.snapshot_save.save_current", lambda *given: calls.append(given) or 5)
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", '"https://10.0.0.1:2379"')
    monkeypatch.setenv("ETCDCTL_CACERT", "/ca.crt")
    monkeypatch.setenv("ETCDCTL_USER", "root")
    monkeypatch.setenv("ETCDCTL_PASSWORD", "secret")
    file = tmp_path / "s.db"
    assert FakeOfflineTools().run("save", str(file), "--cacert=/other.crt") == 0
    ((session, *arguments),) = calls
    options = session.options
    assert arguments == [file, "https://10.0.0.1:2379"]
    assert (options.cacert, options.user, options.password) == ("/other.crt", "root", "secret")
