"""The store and the clients share a process's file descriptors."""

import pytest

from dualmode import limits
from dualmode.edge.options import connection_limit

_FILES_PER_GB = 160
_SUPPORTED_CONNECTIONS = 10_000


@pytest.mark.parametrize(("descriptor_limit", "store_gb"), [(8192, 6), (20_000, 30), (65_536, 30), (2**30, 30)])
def test_all_files_of_a_store_can_stay_open(descriptor_limit, store_gb):
    assert limits.store_open_files(descriptor_limit) >= store_gb * _FILES_PER_GB


def test_the_store_never_takes_the_descriptors_of_the_supported_connections():
    for descriptor_limit in range(11 * 1024, 70_000, 100):
        assert connection_limit(lambda limit=descriptor_limit: limit) >= _SUPPORTED_CONNECTIONS


def test_a_proxy_reserves_no_descriptors_for_a_large_store():
    assert connection_limit(lambda: 16_384) < 14_000 < 15_000 < connection_limit(lambda: 16_384, has_store=False)
