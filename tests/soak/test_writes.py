"""The growth criteria of the steady-write soak test."""

from __future__ import annotations

import pytest

from tests.soak.writes import Minute, faults

#: The WAL releases one segment at a time, so disk usage alternates between two sizes.
DISK_MIB = (318.0, 380.0, 318.0, 318.0, 380.0, 318.0, 380.0, 380.0, 380.0, 318.0, 380.0, 380.0)


@pytest.mark.parametrize(
    ("disk_more", "put_more", "found"),
    [
        (0.0, 0.0, []),
        (20.0, 0.0, ["disk_mib has grown from 460.0 to 600.0"]),
        (0.0, 0.2, ["put_ms has grown from 1.8 to 3.0"]),
    ],
)
def test_growth(disk_more: float, put_more: float, found: list[str]) -> None:
    minutes = [
        Minute(size + disk_more * number, 190.0, 20.0, 1.0 + put_more * number, 0.3, 5.0, 1.0)
        for number, size in enumerate(DISK_MIB)
    ]
    assert faults(minutes) == found
