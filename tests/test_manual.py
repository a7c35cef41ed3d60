"""An installation can print the manual, and its messages point to nothing that it lacks."""

import ast
import re
from pathlib import Path

import pytest

import dualmode
from dualmode.main import main

DOCS = Path(__file__).parents[1] / "docs"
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
