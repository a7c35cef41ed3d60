"""Each flag of etcdctl and etcdutl 3.7.1 means the same here when it is omitted, empty or repeated."""

import re
from pathlib import Path

import pytest

from dualmode.ctl.command_line.commands import Invocation
from dualmode.ctl.command_line.flags import UsageError
from dualmode.ctl.program import commands_of, main
from tests.ctl.fake_offline_tools import FakeOfflineTools

TABLE = Path(__file__).with_name("etcd_commands.txt").read_text()
COMMANDS = {
    command: [[*line.split(), ""][:3] for line in flags.splitlines()]
    for command, flags in re.findall(r"^(etcd.*)\n((?: .*\n)*)", TABLE, re.MULTILINE)
}
FLAGS = [(command, *row) for command, rows in COMMANDS.items() for row in rows]
#: These flags have no effect, and so no default.
IGNORED = ("--timeout", "--initial-memory-map-size")
TWO_VALUES = {"bool": ("true", "false"), "duration": ("1s", "2s")}


@pytest.mark.parametrize(("command", "names", "kind", "default"), FLAGS)
def test_a_flag_is_parsed_as_in_etcd(command, names, kind, default):
    program, *words = command.split()
    invocation = Invocation(program, commands_of(program), words)
    invocation.find()
    [flag] = {invocation.flags.find(name) for name in names.split(",")}

    def value(*texts):
        return invocation.flags.parse([f"--{flag.name}={text}" for text in texts]).given[flag.variable]

    assert (flag.implicit_value is True) == (kind == "bool")
    assert flag.is_required == (default == "required")
    if not flag.is_required and names not in IGNORED:
        assert flag.default == value(default) if default else not flag.default

    if not kind.startswith("string"):
        with pytest.raises(UsageError):
            value("")
    elif not flag.is_required:
        assert not value("")

    first, second = TWO_VALUES.get(kind, ("1", "2"))
    assert value(first, second) == value(f"{first},{second}" if kind == "strings" else second)


@pytest.mark.parametrize(
    ("line", "command"), [*((f"{one} --help", one) for one in COMMANDS), ("etcdctl options", "etcdctl")]
)
def test_the_help_lists_each_flag(line, command, capsys):
    program, *words = line.split()
    assert main(words, FakeOfflineTools, program) == 0
    listed = re.findall(r"^  (?:-\w, )?(--[\w-]+)", capsys.readouterr().out, re.MULTILINE)
    assert {names.partition(",")[0] for names, _, _ in COMMANDS[command]} <= set(listed)


@pytest.mark.parametrize("flags", ["", "--data-dir= --wal-dir="])
def test_etcdutl_restores_into_a_directory_that_is_named_after_the_member(flags):
    tools = FakeOfflineTools()
    assert main(["snapshot", "restore", "s.db", "--name=one", *flags.split()], lambda: tools, "etcdutl") == 0
    assert (tools.plan["data_dir"], tools.plan["wal_dir"]) == (Path("one.etcd"), None)
