"""The catalogue is consistent, documented, and its pages can be printed."""

from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from dualmode.diagnosis.findings import RemedyKind, finding, urgency
from dualmode.main import main
from dualmode.runtime.problems import PROBLEMS, Problem
from tools.diagnosis_page import with_table

ROOT = Path(__file__).parents[2]


def test_the_table_in_the_manual_is_generated():
    page = (ROOT / "docs" / "diagnosis.md").read_text()
    assert page == with_table(page), "run `python -m tools.diagnosis_page`"


def test_the_list_says_when_each_problem_is_reported_and_what_it_explains(capsys):
    assert main(["help", "problems"], {}) == 0
    printed = " ".join(capsys.readouterr().out.split())
    assert [one for one in Problem if f"{one.summary} {one.trigger}." not in printed] == []
    assert "A member has no leader. Explains endpoint-down." in printed


def test_leaving_out_symptoms_cannot_lower_the_exit_status():
    TopologicalSorter({problem: problem.explains for problem in Problem}).prepare()  # This raises for a cycle.
    for cause in Problem:
        for symptom in cause.explains:
            assert urgency(finding(cause, "", "", "")) >= urgency(finding(PROBLEMS[symptom], "", "", ""))


@pytest.mark.parametrize("kind", [RemedyKind.OTHER, RemedyKind.FIX_TLS])
def test_each_finding_names_a_command_that_prints_its_page(kind, capsys):
    for problem in Problem:
        found = finding(problem, "", "", "", kind)
        assert main(found.help_command.split()[1:], {}) == 0
        assert capsys.readouterr().out == (ROOT / found.page).read_text()


@pytest.mark.parametrize("topic", ["Slow-Disk", "slow", "slow.md#risk", "docs/recover/slow.md"])
def test_help_takes_what_logs_and_links_call_a_page(topic, capsys):
    main(["help", topic], {})
    assert capsys.readouterr().out == (ROOT / "docs/recover/slow.md").read_text()


def test_an_unknown_topic_leads_to_the_list(capsys):
    assert main(["help", "../README"], {}) == 2
    overview = capsys.readouterr()
    assert not overview.out
    main(overview.err.split("`")[1].split()[1:], {})
    assert {*PROBLEMS, "restoring"} <= set(capsys.readouterr().out.split())


@pytest.mark.parametrize("command", ["member", "proxy", "grpc-proxy", "gateway", "version"])
def test_a_command_is_no_unknown_topic(command, capsys):
    main(["help", command], {})
    assert not capsys.readouterr().err
