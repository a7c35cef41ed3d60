"""Third-party Python clients, installed with pip, work with a dualmode member."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.python_clients import (
    CLIENTS,
    CannotInstallError,
    PythonClient,
    make_environment,
    run_with_and_without_authentication,
)

pytestmark = pytest.mark.interop


@pytest.mark.full
@pytest.mark.parametrize("client", CLIENTS, ids=lambda client: client.name)
def test_every_client_feature_works(client: PythonClient, tmp_path: Path) -> None:
    try:
        python = make_environment(client, tmp_path / "environment")
    except CannotInstallError as error:
        pytest.skip(f"pip cannot install {client.name} here: {error}")
    for result in run_with_and_without_authentication(client, python, tmp_path / "servers"):
        assert result.returncode == 0, result.stdout + result.stderr
        assert "all checks passed" in result.stdout
