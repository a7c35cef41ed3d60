"""--enable-log-rotation bounds the size of the log and loses no line."""

import gzip
import json
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from dualmode.main import main
from dualmode.runtime import log

MIB = 1024 * 1024


def write_log(path, settings, lines):
    """Log numbered lines of about 2 KB as a member does, and return the exit code."""

    def run(_):
        for number in range(lines):
            log.get("test").info("line", number=number, padding="x" * 2000)
        for thread in threading.enumerate():
            if thread.name == "log rotation":
                thread.join()
        return 0

    flags = [f"--log-outputs={path}", "--enable-log-rotation", f"--log-rotation-config-json={settings}"]
    return main(["member", f"--data-dir={path}.etcd", *flags], {}, run)


def records(directory):
    """Return the lines of all logs in `directory`, oldest first."""
    files = sorted(directory.iterdir())
    texts = [gzip.decompress(file.read_bytes()) if file.suffix == ".gz" else file.read_bytes() for file in files]
    return [json.loads(line) for text in texts for line in text.splitlines()]


@pytest.mark.slow
@pytest.mark.parametrize(("compress", "suffix"), [("false", ".log"), ("true", ".log.gz")])
def test_full_files_are_renamed_and_keep_every_line(tmp_path, compress, suffix):
    directory = tmp_path / "new"
    assert write_log(directory / "m.log", f'{{"MaxSize": 1, "compress": {compress}}}', 1200) == 0
    assert len(list(directory.glob(f"m-????-??-??T??-??-??.???{suffix}"))) == 2
    assert max(file.stat().st_size for file in directory.iterdir()) < MIB + 3000
    assert [record["number"] for record in records(directory)] == list(range(1200))


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "rotated"), [('"maxbackups": 1', 1), ('"maxage": 7', 2), ('"maxage": 0', 3)])
def test_only_this_logs_rotated_files_are_deleted(tmp_path, limit, rotated):
    others = ["m-audit.log", "m2-2001-01-01T00-00-00.000.log"]
    for name in ["m-2001-01-01T00-00-00.000.log.gz", *others]:
        (tmp_path / name).touch()
    write_log(tmp_path / "m.log", f'{{"maxsize": 1, {limit}}}', 1200)
    assert len(list(tmp_path.glob("m-2*"))) == rotated
    assert all((tmp_path / name).exists() for name in others)
    numbers = [record["number"] for record in records(tmp_path)]
    assert numbers == list(range(numbers[0], 1200))


def test_a_log_that_cannot_be_renamed_continues_and_reports_that_once(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr(Path, "rename", refuse)
    write_log(tmp_path / "m.log", '{"maxsize": 1}', 600)
    assert [record.get("error") for record in records(tmp_path) if "number" not in record] == ["Permission denied"]
    assert len(records(tmp_path)) == 601


@pytest.mark.slow
def test_forked_workers_share_a_log(tmp_path):
    program = """if True:
        import os, sys, threading
        from dualmode.runtime import log, log_rotation
        log.configure(outputs=[sys.argv[1]], rotation=log_rotation.Rotation(1 << 20, compresses=True))
        child = os.fork()
        for number in range(1500):
            log.log.info("line", number=number, padding="x" * 2000)
        for thread in threading.enumerate()[1:]:
            thread.join()
        if child:
            os.wait()
    """
    subprocess.run([sys.executable, "-c", program, tmp_path / "m.log"], check=True, timeout=120)
    assert sorted(record["number"] for record in records(tmp_path)) == sorted(2 * list(range(1500)))


@pytest.mark.parametrize("settings", ["{maxsize: 1}", "[]", '{"maxsize": "1"}', '{"maxsize": -1}', '{"compress": 1}'])
def test_invalid_settings_are_refused(tmp_path, settings, capsys):
    assert write_log(tmp_path / "m.log", settings, 0) == 2
    assert "log rotation config" in capsys.readouterr().err


def test_a_misspelt_key_is_reported(tmp_path):
    write_log(tmp_path / "m.log", '{"maxbackup": 1}', 0)
    assert "did you mean maxbackups" in records(tmp_path)[0]["msg"]


def test_a_start_applies_the_limits_and_takes_a_negative_one_as_none(tmp_path):
    """On a full disk, the log would never reach its next rotation."""
    (tmp_path / "m-2001-01-01T00-00-00.000.log").touch()
    assert write_log(tmp_path / "m.log", '{"maxage": 7, "maxbackups": -1}', 0) == 0
    assert [file.name for file in tmp_path.iterdir()] == ["m.log"]


def test_a_redirected_stream_is_not_rotated(tmp_path):
    with (tmp_path / "out").open("a") as stream:
        write_log(f"/dev/fd/{stream.fileno()}", '{"maxsize": 1}', 600)
    assert [file.name for file in tmp_path.iterdir()] == ["out"]
    assert len(records(tmp_path)) == 600
