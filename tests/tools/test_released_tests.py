"""The parts of the runner that decide which released tests can run."""

from pathlib import Path

from dualmode.client.core.link import finish
from tools.released_tests import missing_commits, tolerate_private_imports


def test_private_imports_that_fail_are_left_undefined() -> None:
    """Tests of old releases run against the current code, in which a private module may no longer exist.

    Their source is rewritten so that such an import is skipped instead of failing the whole file.
    """
    source = "from dualmode.client.gone import Place\nfrom dualmode.client.core.link import finish\n"
    names: dict[str, object] = {}
    exec(tolerate_private_imports(source), names)
    assert names["finish"] is finish
    assert "Place" not in names


def test_public_imports_are_left_alone() -> None:
    """Old releases' tests may skip missing private imports, but a missing public name must still fail them."""
    assert tolerate_private_imports("from dualmode import Gone\n") == "from dualmode import Gone\n"


def test_every_commit_is_reported_missing_outside_a_git_repository(tmp_path: Path) -> None:
    assert missing_commits(["b7e8cec"], tmp_path) == ["b7e8cec"]
