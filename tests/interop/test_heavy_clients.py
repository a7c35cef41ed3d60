"""A short sample of `heavy_clients.py`: more concurrent calls than the turns of a connection."""

import pytest

from tests.interop.heavy_clients import run


@pytest.mark.slow
def test_heavy_clients_are_served_without_errors(tmp_path):
    results = list(run(tmp_path, ["direct", "proxy", "namespace"], count=170, size_bytes=100_000))
    assert [(kind, client, failures) for kind, client, failures, *_ in results if failures] == []
    assert len(results) == 6
