"""Paths and URLs of backups."""

from __future__ import annotations

import sys

import pytest

from dualmode.backups.catalogue import list_backups
from dualmode.backups.errors import LocationError
from dualmode.backups.locations import open_location
from dualmode.errors import StartError
from dualmode.main import main


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("https://127.0.0.1/bucket", "use a directory, s3://, gs:// or az://"),
        ("s3://", "expected s3://BUCKET/PREFIX"),
        ("s3://key:hunter2@bucket/prefix", "credentials belong in the environment"),
        ("s3://bucket", r"pip install 'dualmode\[object-storage\]'"),
    ],
)
def test_an_unusable_url_is_refused(monkeypatch, text, expected):
    monkeypatch.setitem(sys.modules, "dualmode.backups.bucket", None)  # As if obstore were not installed.
    with pytest.raises(StartError, match=expected) as raised:
        open_location(text)
    assert "hunter2" not in str(raised.value)


def test_listing_a_missing_directory_fails_instead_of_finding_no_backups(tmp_path):
    assert list_backups(open_location(str(tmp_path))) == []
    with pytest.raises(LocationError, match="No such file or directory"):
        list_backups(open_location(str(tmp_path / "unmounted")))
    assert main(["backup", "list", str(tmp_path / "unmounted")], {}) == 6  # the exit code for I/O errors
