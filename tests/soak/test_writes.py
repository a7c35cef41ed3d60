"""The growth criteria of the steady-write soak test."""

from __future__ import annotations

import pytest

from tests.soak.writes import Minute, excessive_growth

#: The WAL releases one segment at a time, so disk usage alternates between two sizes.
DISK_MIB = (318.0, 380.0, 318.0, 318.0, 380.0, 318.0, 380.0, 380.0, 380.0, 318.0, 380.0, 380.0)


@pytest.mark.parametrize(
    ("disk_growth", "put_growth", "expected"),
    [
        (0.0, 0.0, []),
        (20.0, 0.0, ["disk_mib has grown from 460.0 to 600.0"]),
        (0.0, 0.2, ["put_ms has grown from 1.8 to 3.0"]),
    ],
)
def test_steady_growth_is_reported_but_wal_fluctuation_is_not(
    disk_growth: float, put_growth: float, expected: list[str]
) -> None:
    """Disk usage alternates between 318 and 380 MiB as WAL files come and go. Each case adds growth per minute.

    The first and fourth fields of `Minute` are disk usage and put latency; the others stay constant.
    """
    minutes = [
        Minute(size + disk_growth * number, 190.0, 20.0, 1.0 + put_growth * number, 0.3, 5.0, 1.0)
        for number, size in enumerate(DISK_MIB)
    ]
    assert excessive_growth(minutes) == expected
