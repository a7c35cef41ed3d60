"""A shell completes the words after `dualmode`."""

import sys

import pytest

from dualmode import main


@pytest.fixture
def complete(monkeypatch, capsys):
    def candidates(line):
        monkeypatch.setattr(sys, "argv", ["dualmode"])
        monkeypatch.setenv("_DUALMODE_COMPLETE", "bash_complete")
        monkeypatch.setenv("COMP_WORDS", f"dualmode {line}")
        monkeypatch.setenv("COMP_CWORD", str(line.count(" ") + 1))
        with pytest.raises(SystemExit, match="0"):
            main.console()
        return capsys.readouterr().out.replace("plain,", "").split()

    return candidates


def test_every_subcommand_of_the_dispatcher_is_offered(complete, monkeypatch):
    monkeypatch.setitem(main.TOOLS, "added-later", None)
    assert set(complete("")) == {"member", "proxy", *main.TOOLS}
    for name in main.TOOLS:
        assert "--help" in complete(f"{name} --he")


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("ctl lea", "lease"),
        ("certs cr", "create"),
        ("backup ta", "take"),
        ("snapshot save --endp", "--endpoints"),
        ("status-page --al", "--allow-writes"),
        ("member --data", "--data-dir"),
        ("member --data-dir ", "file,"),
        ("config proxy --names", "--namespace"),
        ("back-to-etcd --data", "--data-dir"),
        ("help tut", "tutorial"),
        ("help disk-h", "disk-hung"),
    ],
)
def test_the_words_of_a_subcommand_are_offered(complete, line, expected):
    assert complete(line) == [expected]
