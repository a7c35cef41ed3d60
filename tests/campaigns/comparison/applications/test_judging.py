"""How applications are measured and compared, without processes."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from tests.campaigns.comparison.applications import scene
from tests.campaigns.comparison.applications.catalog import EVENTS
from tests.campaigns.comparison.applications.operators import section_commands
from tests.campaigns.comparison.applications.scene import Result, Scene
from tests.campaigns.comparison.applications.service import Recovery
from tests.campaigns.comparison.applications.table import findings
from tests.campaigns.comparison.programs import ROOT

WORKS, RESTARTED, FAILS = Result(1), Result(1, was_restarted=True), Result(failure="no primary")


class Scripted:
    """An application with a fixed problem and violation, of which a restart ends the problem."""

    name, is_late, settle_seconds, restart_repairs_violation = "scripted", False, 0, False
    may_be_restarted = True

    def __init__(self, problem, violation):
        self._problem, self._violation = problem, violation

    async def start(self):
        pass

    async def problem(self):
        return self._problem

    async def violation(self):
        return self._violation

    async def stop(self):
        self._problem = ""


@pytest.mark.parametrize(
    ("problem", "violation", "may_restart", "expected"),
    [
        ("", "", True, ("", False)),
        ("down", "", False, ("down", False)),
        ("down", "", True, ("", True)),
        ("", "two primaries", False, ("two primaries", False)),
        ("down", "two primaries", True, ("two primaries", True)),
    ],
)
def test_an_application_is_restarted_only_if_allowed_and_needed(problem, violation, may_restart, expected, monkeypatch):
    monkeypatch.setattr(scene, "_POLL_SECONDS", 0)
    site = SimpleNamespace(settings=SimpleNamespace(timeout_seconds=0))
    judged = Scene(site, None, [Scripted(problem, violation)])
    asyncio.run(judged.judge(may_restart))
    asyncio.run(judged.finish(""))
    assert (judged.results["scripted"].failure, judged.results["scripted"].was_restarted) == expected


@pytest.mark.parametrize(
    ("here", "others", "is_finding"),
    [
        (WORKS, [FAILS, RESTARTED], False),
        (FAILS, [FAILS, WORKS], True),
        (FAILS, [RESTARTED], True),
        (RESTARTED, [WORKS], True),
        (RESTARTED, [RESTARTED], False),
        (FAILS, [FAILS], False),
        (FAILS, [], True),
    ],
)
def test_doing_worse_than_any_other_program_is_a_finding(here, others, is_finding):
    programs = {"checkout": {"app": here}} | {str(number): {"app": other} for number, other in enumerate(others)}
    assert bool(list(findings({"event": programs}))) == is_finding


@pytest.mark.parametrize(
    ("proxied", "direct", "is_finding"), [(FAILS, WORKS, True), (RESTARTED, WORKS, True), (WORKS, RESTARTED, False)]
)
def test_doing_worse_behind_the_proxies_is_a_finding(proxied, direct, is_finding):
    programs = {"checkout": {"app": direct}, "proxied": {"app": proxied}}
    assert bool(list(findings({"event": programs}))) == is_finding


@pytest.mark.parametrize(
    ("seconds", "is_overdue"),
    [("x" * 11, False), ("x" * 12, True), ("x" * 11 + "." + "x" * 11, False), ("." * 30 + "x" * 12, True)],
)
def test_the_service_has_two_ttls_without_an_excuse(seconds, is_overdue):
    """In an `x` second, the service does not work although the cluster serves."""
    recovery = Recovery()
    assert any(recovery.is_overdue(now, is_due=mark == "x") for now, mark in enumerate(seconds)) == is_overdue


def test_the_operator_takes_the_commands_of_one_section():
    page = "## 1. One\n```sh\n# comment\na\n```\n```text\nb\n```\n```sh\nc\n```\n## 2. Two\n```sh\nd\n```\n"
    assert section_commands(page, "1.") == "# comment\na\nc\n"
    with pytest.raises(ValueError, match="no commands"):
        section_commands(page, "3.")


def test_each_event_for_a_recovery_page_names_one():
    pages = [name for name in EVENTS if name.startswith("recover/")]
    assert pages
    assert [name for name in pages if not (ROOT / "docs" / f"{name}.md").exists()] == []
