"""Replays the project's transcripts. `python -m tests.raft.transcripts DIRECTORY` replays others."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.raft import transcripts

OWN = Path(__file__).parent / "transcripts_own"


@pytest.mark.parametrize(
    "path", list(transcripts.transcript_files(OWN)), ids=lambda path: f"{path.parent.name}/{path.stem}"
)
def test_a_transcript_replays_without_a_difference(path: Path) -> None:
    """A transcript is a text file of Raft commands, each followed by the output that it must produce."""
    assert transcripts.first_difference(path) is None


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "README.md").write_text("not a transcript")
    (tmp_path / "right.txt").write_text("vote cfg=(1) votes=(y)\n----\nVoteWon\n")
    return tmp_path


def test_runner_counts_passing_files(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The directory holds one correct transcript (commands with expected output) and a README, which is skipped."""
    assert transcripts.main([str(directory)]) == 0
    assert capsys.readouterr().out == "1 passed, 0 failed\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "vote cfg=(1) votes=(y)\n----\nVoteLost\n",
            "wrong.txt:1: vote: output line 1: expected 'VoteLost', got 'VoteWon'",
        ),
        ("\n\nsimple\nv1\n----\nnothing\n", "wrong.txt:3: simple: output line 1: expected 'nothing', got 'voters=(1)'"),
        ("campaign 1\n----\nok\n", "wrong.txt:1: campaign: TranscriptError: there is no node 1"),
        ("vote =1\n----\nok\n", "wrong.txt: line 1: empty key in 'vote =1'"),
        ("add-nodes 1 read-only=lease-based\n----\nok\n", "wrong.txt:1: add-nodes: ValueError: lease-based reads"),
    ],
)
def test_runner_reports_the_first_difference(
    directory: Path, capsys: pytest.CaptureFixture[str], text: str, message: str
) -> None:
    (directory / "wrong.txt").write_text(text)
    assert transcripts.main([str(directory)]) == 1
    output = capsys.readouterr().out
    assert message in output
    assert output.endswith("1 passed, 1 failed\n")


def test_the_rewrite_option_updates_expected_outputs_and_nothing_else(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = directory / "new.txt"
    path.write_text("# why\n\nvote cfg=(1) votes=(n)\n----\n\n# and\nvote\n----\nwrong\n")
    assert transcripts.main(["--rewrite", str(directory)]) == 0
    assert path.read_text() == "# why\n\nvote cfg=(1) votes=(n)\n----\nVoteLost\n\n# and\nvote\n----\nVoteWon\n"


def test_runner_prints_usage_for_invalid_arguments(capsys: pytest.CaptureFixture[str]) -> None:
    assert transcripts.main([]) == 2
    assert transcripts.main(["--all", "folder"]) == 2
    assert "usage" in capsys.readouterr().err
