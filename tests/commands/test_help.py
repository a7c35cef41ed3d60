"""An installation can print the manual, and its messages point to nothing that it lacks."""

import ast
import os
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

import dualmode
from dualmode.commands.manual_files import manual_files
from dualmode.main import main

DOCS = Path(__file__).parents[2] / "docs"
PACKAGE = Path(dualmode.__file__).parent
#: These write pages of the manual, or source files.
GENERATORS = ("document.py", "arguments.py")


def test_every_listed_page_is_printed(capsys):
    main(["help", "manual"], {})
    names = re.findall(r"^  (\S+)  +\w", capsys.readouterr().out, re.MULTILINE)
    assert names == sorted(page.name for page in DOCS.glob("*.md"))
    for name in names:
        main(["help", name], {})
        assert capsys.readouterr().out == (DOCS / name).read_text()


@pytest.mark.parametrize(("topic", "start"), [("tutorial", "# Tutorial"), ("proxy", "dualmode proxy:")])
def test_a_bare_name_is_a_page_unless_it_is_a_command(topic, start, capsys):
    main(["help", topic], {})
    assert capsys.readouterr().out.startswith(start)


@pytest.mark.parametrize("topic", ["alerts.yml", "conf/alerts.yml", "../conf/alerts.yml"])
def test_an_example_file_is_printed_unchanged(topic, capsys):
    assert main(["help", topic], {}) == 0
    assert capsys.readouterr().out == (DOCS.parent / "conf/alerts.yml").read_text()


def test_secrets_in_a_linked_directory_are_no_part_of_the_manual(tmp_path):
    for name in ("docs/page.md", "conf/member.yml", "conf/.env", "conf/server-key.pem"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("[examples](../conf/)")
    assert manual_files(tmp_path) == ["conf/member.yml", "docs/page.md"]


@pytest.mark.slow
def test_a_terminal_gets_a_long_page_through_the_pager(tmp_path):
    controller, terminal = os.openpty()
    environ = os.environ | {"MANPAGER": "", "PAGER": f"cat >{tmp_path}/paged", "TERM": "xterm", "LINES": "24"}
    with open(controller), open(terminal):
        command = [sys.executable, "-m", "dualmode", "help", "tutorial"]
        subprocess.run(command, stdin=terminal, stdout=terminal, env=environ, check=True, timeout=60)
    assert (tmp_path / "paged").read_text() == (DOCS / "tutorial.md").read_text()


@pytest.mark.parametrize("pager", ["no-such-pager", "LESS=R no-such-pager -R", "'"])
def test_a_missing_pager_prints_the_page(pager, monkeypatch, capsys):
    monkeypatch.setenv("MANPAGER", pager)
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("LINES", "24")
    assert main(["help", "tutorial"], {}) == 0
    assert capsys.readouterr().out == (DOCS / "tutorial.md").read_text()


def strings_matching(pattern):
    """Yield each match of `pattern` in the package's strings, other than docstrings."""
    for file in PACKAGE.rglob("*.py"):
        if file.name not in GENERATORS and re.search(pattern, source := file.read_text()):
            nodes = list(ast.walk(ast.parse(source)))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            for node in nodes:
                if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
                    yield from re.findall(pattern, node.value)


@pytest.mark.slow
def test_messages_name_help_topics_instead_of_files_of_the_checkout(capsys):
    # A finding shows the path of its recovery page together with the command that prints it.
    assert list(strings_matching(r"(?:docs(?!/recover)|conf|examples)/[\w/-]+\.\w+|dualmode\[")) == []
    topics = set(strings_matching(r"dualmode help ([a-z][a-z-]+)"))
    assert "tutorial" in topics
    for topic in topics:
        main(["help", topic], {})
        assert not capsys.readouterr().err, topic
