"""A manual compaction on a nearly full disk."""

import os
from contextlib import closing
from types import SimpleNamespace

import pytest

from dualmode.errors import FilesInUseError
from dualmode.runtime import platform
from dualmode.storage.backend import Backend
from dualmode.storage.engines.rocksdb.compaction_steps import steps_of
from tests.storage.engines.writing import put_rows
from tests.storage.own_mounts import run_with_own_mounts

pytest.importorskip("rocksdict")

FILES = [(b"A", b"B"), (b"J", b"Ka"), (b"Kd", b"Ke"), (b"Kb", b"Kc"), (b"Kf", b"Kg"), (b"Kh", b"M"), (b"R", b"S")]
STEPS = [(b"K", b"Kc"), (b"Kc", b"Kg"), (b"Kg", b"L")]


@pytest.mark.parametrize(
    ("free_bytes", "replaced", "expected"),
    [
        (200, "sst-files-size", [(b"K", b"L")]),
        (199, "", STEPS),
        (50, "sst-files-size", STEPS),
        (0, "", STEPS),
        (49, "sst-files-size", None),
        (49, "blob-file-size", None),
    ],
)
def test_only_a_full_disk_divides_a_compaction_and_only_files_in_use_pause_it(
    monkeypatch, free_bytes, replaced, expected
):
    """The reserve is 100 bytes, and so are the files of the range."""
    monkeypatch.setattr(
        platform, "disk_status", lambda _: os.statvfs_result((1, 1, 1000, 0, free_bytes, 0, 0, 0, 0, 9))
    )
    family = SimpleNamespace(
        path=lambda: "store",
        live_files=lambda: [{"start_key": start, "end_key": end, "size": 20} for start, end in FILES],
        property_int_value=lambda name: int(name == f"rocksdb.total-{replaced}"),
    )
    if expected:
        assert list(steps_of(family, b"K", b"L")) == expected
    else:
        with pytest.raises(FilesInUseError, match="try again"):
            next(steps_of(family, b"K", b"L"))


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [1000, 50_000])
def test_a_compaction_pauses_instead_of_filling_the_disk_with_files_that_a_view_keeps(tmp_path, value_bytes):
    run_with_own_mounts("tests.storage.engines.rocksdb.compaction_on_a_small_disk", tmp_path, str(value_bytes))


@pytest.mark.parametrize(("low", "high"), [(b"K", b"L"), (b"R", b"S")], ids=["main", "records"])
def test_a_compaction_of_either_family_pauses_for_a_reader_on_a_full_disk(tmp_path, monkeypatch, low, high):
    with closing(Backend.open(tmp_path / "store", new_engine="rocksdb")) as backend:
        for _ in range(2):
            put_rows(backend, {low + b"1": b"", low + b"2": b""})
            backend.flush()
        with closing(backend.view()) as view:
            assert len(view.rows(low, high, 1)) == 1
            backend.compact(low, high)
            monkeypatch.setattr(platform, "disk_status", lambda _: os.statvfs_result((1, 1, 1000, 0, 0, 0, 0, 0, 0, 9)))
            with pytest.raises(FilesInUseError):
                backend.compact(low, high)
