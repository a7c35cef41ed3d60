"""The Python examples print what the manual shows, when run from the built wheel and away from the checkout."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.embed.examples import ROOT, RUNNER, examples, write_examples
from tests.tiers import full_except

pytestmark = [pytest.mark.slow, pytest.mark.plain]  # The wheel is built from a source checkout.


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The contents of the plain wheel."""
    directory = tmp_path_factory.mktemp("installed")
    command = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(directory)]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True, timeout=120)
    (wheel,) = directory.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(directory / "site")
    return directory / "site"


@pytest.mark.parametrize("kind", full_except(["member", "cluster"], "member"))
def test_example_programs_print_what_their_pages_show(installed: Path, tmp_path: Path, kind: str) -> None:
    programs = [one for one in examples() if not one.is_test and not one.is_service]
    chosen = {one.write(tmp_path): one for one in programs if ("Cluster(" in one.source) == (kind == "cluster")}
    _run(["-c", RUNNER, str(installed), *map(str, chosen)], installed, tmp_path)
    shown = {file: one.output for file, one in chosen.items() if one.output is not None}
    assert shown
    assert {file: file.with_suffix(".out").read_text(encoding="utf-8") for file in shown} == shown


def test_every_program_of_the_guide_shows_its_output_and_has_a_test() -> None:
    guide = [one for one in examples() if not one.is_test and not one.name.startswith("README")]
    assert len(guide) > 10
    assert [one.name for one in guide if not one.output] == []
    # tests/client/recipes/test_leading.py, test_saved_position.py and test_projects.py run the services.
    pages = [one.name.rpartition("_")[0] for one in guide if one.is_service]
    assert pages == ["python_locks", "python_watches", "python_web"]


def test_example_tests_pass(installed: Path, tmp_path: Path) -> None:
    _, tests = write_examples(tmp_path)
    assert len(tests) == 2
    output = _run(["-m", "pytest", "-q", "-p", "no:cacheprovider", *map(str, tests)], installed, tmp_path)
    assert "4 passed" in output


def test_the_wheel_has_the_manual(installed: Path, tmp_path: Path) -> None:
    output = _run(["-m", "dualmode", "help", "disk-hung"], installed, tmp_path)
    assert output == (ROOT / "docs" / "recover" / "slow.md").read_text()
    assert _run(["-m", "dualmode", "help", "tutorial"], installed, tmp_path).startswith("# Tutorial")


def test_the_wheel_prints_every_file_that_the_manual_links_to(installed: Path, tmp_path: Path) -> None:
    pages = (ROOT / "docs").rglob("*.md")
    links = {link: page.parent / link for page in pages for link in re.findall(r"\]\((\.\./[^)#]+)", page.read_text())}
    script = "import json, sys, dualmode.commands.help as m; print(json.dumps([*map(m.page_text, sys.argv[1:])]))"
    texts = json.loads(_run(["-c", script, *links], installed, tmp_path))
    assert "../conf/alerts.yml" in links
    for file, text in zip(links.values(), texts, strict=True):
        assert str(installed) in text if file.is_dir() else text == file.read_text(), file


def _run(arguments: list[str], installed: Path, directory: Path) -> str:
    environment = {**os.environ, "PYTHONPATH": str(installed)}
    command = [sys.executable, *arguments]
    result = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=240)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout
