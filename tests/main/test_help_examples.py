"""Each command's help begins with examples, and each of them parses."""

import re
import shlex

import pytest

from dualmode.commands import local_cluster
from dualmode.commands.certs.command import CERTS
from dualmode.commands.setup.command import SETUP
from dualmode.commands.status_page import STATUS_PAGE
from dualmode.config.help import help_text
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.ctl.backup.restore import RESTORE
from dualmode.ctl.command_line.commands import Invocation
from dualmode.ctl.command_line.flags import UsageError
from dualmode.ctl.etcd_links import LINK_ETCD
from dualmode.ctl.etcdctl import CTL
from dualmode.errors import ConfigError
from dualmode.main import TOOLS, main, split_command

TREES = {one.name: one for one in (CTL, CERTS, LINK_ETCD, RESTORE, SETUP, STATUS_PAGE)}


@pytest.fixture(autouse=True)
def _in_a_directory_with_a_configuration(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "member.yml").write_text("name: m1\n")


def parse(example):
    """Parse a command line as its command does, without running it."""
    name, words = split_command(shlex.split(example)[1:])
    if name in ("backup", "snapshot"):
        name, words = "ctl", [name, *words]
    elif name == "config":
        name, words = split_command(words)
    if name == "cluster":
        local_cluster._parser().parse_args(words)
    elif name in TREES:
        invocation = Invocation(name, TREES[name], words)
        invocation.find()
        parsed = invocation.flags.parse(invocation.rest)
        invocation.values(parsed)
        command = invocation.command
        required = re.sub(r"\[.*\]", "", command.usage).split()
        if command.run is None or len(parsed.words) < len(required) or (parsed.words and not command.usage):
            raise UsageError(f"expected {command.usage}")
    else:
        mode = Mode.PROXY if name == "proxy" else Mode.MEMBER
        load(mode, words, {}).settings(mode)


@pytest.mark.parametrize("command", ["", *Mode, *sorted(TOOLS.keys() - {"version"})])
def test_the_help_begins_with_examples_that_parse(command, capsys):
    assert main([*command.split(), "--help"], {}) == 0
    before, _, after = capsys.readouterr().out.partition("\nExamples:\n")
    lines = after.partition("\n\n")[0].replace("\\\n", " ").splitlines()
    examples = [line for line in lines if not line.startswith("  # ")]
    assert examples
    assert before.count("\n") < 15
    for example in examples:
        assert example.startswith("  dualmode ")
        parse(example)


@pytest.mark.parametrize(
    "example", ["member --nmae m1", "proxy --mode udp", "backup tkae b", "restore", "certs create m1", "ctl get a --x"]
)
def test_a_wrong_example_does_not_parse(example):
    with pytest.raises((ConfigError, UsageError)):
        parse(f"dualmode {example}")


def test_each_mode_begins_with_its_usual_flags():
    member, proxy = (re.findall(r"^  --([\w-]+)", help_text(mode), re.MULTILINE) for mode in ("member", "proxy"))
    assert {"data-dir", "cluster-hosts", "listen-client-urls"} < set(member[:10])
    assert proxy[0] == "endpoints"
    assert (len(member), len(proxy)) == (len(set(member)), len(set(proxy)))
    assert "\nMember:" not in help_text("proxy")


def test_the_overview_lists_every_command():
    assert [name for name in (*Mode, *TOOLS) if f"\n  dualmode {name} " not in help_text("")] == []
