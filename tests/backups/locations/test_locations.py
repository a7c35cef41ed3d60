"""Paths and URLs of backups."""

from __future__ import annotations

import errno
import os
import sys
from pathlib import Path

import pytest

from dualmode.backups.errors import LocationError
from dualmode.backups.locations.addresses import open_location, open_source
from dualmode.errors import StartError
from dualmode.main import main
from tests.backups.listing import list_backups


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("https://127.0.0.1/bucket", "use a directory, s3://, gs:// or az://"),
        ("s3://", "expected s3://BUCKET/PREFIX"),
        ("s3://key:hunter2@bucket/prefix", "credentials belong in the environment"),
        ("s3://bucket", "pip install .*obstore"),
    ],
)
def test_an_unusable_url_is_refused(monkeypatch, text, expected):
    monkeypatch.setitem(sys.modules, "dualmode.backups.locations.bucket", None)  # As if obstore were not installed.
    with pytest.raises(StartError, match=expected) as raised:
        open_location(text)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    "text", ["s3:/b/etcd", "s3:b/etcd", "S3//b", "s3;//b", " s3://b", '"gs://b"', "az:", "remote:b", "root@my-host:/b"]
)
def test_a_mistyped_url_is_not_taken_for_a_directory(tmp_path, monkeypatch, text):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "s3:" / "b" / "etcd").mkdir(parents=True)  # as release 0.2.0 created it
    for interpret in (open_location, open_source):
        with pytest.raises(StartError, match="looks like a mistyped URL"):
            interpret(text)


@pytest.mark.parametrize("text", ["./s3:/b", "s3", "s3/b", "azure-backups", "backups-12:00", "/mnt/a:b", "existing:b"])
def test_a_local_path_may_resemble_a_url(tmp_path, monkeypatch, text):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "existing:b").mkdir()
    assert open_location(text).path == Path(text)


def test_listing_a_missing_directory_fails_instead_of_finding_no_backups(tmp_path):
    assert list_backups(open_location(str(tmp_path))) == []
    with pytest.raises(LocationError, match="No such file or directory"):
        list_backups(open_location(str(tmp_path / "unmounted")))
    assert main(["backup", "list", str(tmp_path / "unmounted")], {}) == 6  # the exit code for I/O errors


def test_a_link_to_a_missing_backup_is_named(tmp_path):
    (tmp_path / "20270105T093000Z-r8.db").symlink_to("unmounted")
    with pytest.raises(LocationError, match=r"r8\.db is a link to a missing file"):
        open_location(str(tmp_path)).sizes()


def test_a_directory_that_refuses_chmod_gets_private_files(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "fchmod", refuse)
    open_location(str(tmp_path)).write("changes/one", b"secret")
    path = tmp_path / "changes/one"
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"secret", 0o600)
