"""A snapshot must be a file, because it is read more than once."""

import os
from pathlib import Path

import pytest

from dualmode.backups.locations.addresses import open_source
from dualmode.errors import DualmodeError
from dualmode.storage.bbolt.files import open_mapped


@pytest.mark.parametrize("open_", [open_source, lambda name: open_mapped(Path(name)).__enter__()])
def test_a_pipe_is_called_neither_empty_nor_damaged(open_):
    ends = os.pipe()
    with open(ends[0], "rb"), open(ends[1], "wb"), pytest.raises(DualmodeError, match=r"is a pipe.* save it to a file"):
        open_(f"/dev/fd/{ends[0]}")
