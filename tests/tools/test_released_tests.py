"""The parts of the runner that decide which released tests can run."""

import shutil
from pathlib import Path

import pytest

from dualmode.client.core.link import finish
from tests.releases import V0_1_0_D
from tools.released_tests import (
    ROOT,
    Release,
    examples,
    fingerprints,
    missing_commits,
    select,
    tolerate_private_imports,
)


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
    assert missing_commits([V0_1_0_D], tmp_path) == [V0_1_0_D]


MODULE = """
from dualmode import Client
from tests.helpers import wait
TTL = 5
def lease(): return Client().lease(TTL)
@pytest.mark.slow
def test_one(lease): wait(1)
def test_other(): wait(2)
"""


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [
        ("wait(1)", "wait(3)", False),
        ("TTL = 5", "TTL = 6", False),
        ("import Client", "import Renamed as Client", False),
        ("mark.slow", "mark.skip", False),
        ("mark.slow", "mark.full", True),
        ("wait(2)", "wait(3)", True),
        ("tests.helpers", "tests.harness", True),
    ],
)
def test_a_released_test_runs_again_if_anything_that_it_uses_has_changed(old, new, is_same):
    assert (fingerprints(MODULE)["test_one"] == fingerprints(MODULE.replace(old, new))["test_one"]) == is_same


@pytest.mark.parametrize(("code", "is_same"), [("etcd.get('a')  # None", True), ('etcd.read("a")', False)])
def test_a_released_example_runs_again_if_its_code_has_changed(tmp_path, code, is_same):
    (tmp_path / "README.md").write_text('```python\netcd.get("a")\n```\n')
    released = examples(tmp_path)
    (tmp_path / "README.md").write_text(f"Other words.\n\n```python\n{code}\n```\n")
    assert (released <= examples(tmp_path)) == is_same


def test_a_released_project_runs_once_for_each_change(tmp_path):
    shutil.copytree(ROOT / "examples", tmp_path / "examples")
    (tmp_path / "tests/embed").mkdir(parents=True)
    shutil.copy(ROOT / "tests/embed/test_projects.py", tmp_path / "tests/embed")
    release, covered = Release("embed/test_projects.py"), set()
    assert select(release, tmp_path, covered, has_projects=True) == []
    (tmp_path / "examples/flask_project/links.py").write_text("earlier = True")
    assert select(release, tmp_path, covered, has_projects=False) == []
    assert len(select(release, tmp_path, covered, has_projects=True)) > 3
    assert select(release, tmp_path, covered, has_projects=True) == []
    (tmp_path / "README.md").write_text("```python\nearlier = True\n```\n")
    assert select(release, tmp_path, covered, has_projects=True) == [
        "tests/embed/test_projects.py::test_the_projects_pass_mypy"
    ]
