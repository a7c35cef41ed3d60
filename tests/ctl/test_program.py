"""The command tree, help and error handling of `ctl`, without a server."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys

import pytest

import dualmode
from dualmode.api import etcdserverpb as pb
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.client.status import CallError
from dualmode.ctl.commands.top import TopState, rows
from dualmode.ctl.etcdctl import CTL
from dualmode.ctl.etcdutl import UTL
from dualmode.ctl.invocation.session import Session
from dualmode.ctl.program import main
from dualmode.errors import Code


def run(*words):
    return main(list(words), lambda: None, "dualmode ctl")


def test_an_unknown_flag_is_named(capsys):
    assert run("get", "a", "--frob") == 1
    assert capsys.readouterr().err.startswith("Error: unknown flag: --frob\n")


def test_exit_codes_of_invalid_arguments(capsys):
    assert run("get") == 128  # etcdctl's code for bad arguments
    assert run("get", "a", "-w", "nonsense") == 4  # etcdctl's code for an unsupported feature
    assert "unsupported output format" in capsys.readouterr().err


def test_quotes_around_variable_values_are_stripped(capsys, monkeypatch):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", '"127.0.0.1:1"')
    assert run("get", "a", "--command-timeout=10ms", "--dial-timeout=10ms", "--debug") == 1
    stderr = capsys.readouterr().err
    assert stderr.startswith("using endpoints http://127.0.0.1:1\n")
    assert '"127' not in stderr, "the quotes must be stripped"
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", '"127.0.0.1:1')
    assert run("get", "a") == 1
    assert "has an opening quote but no closing quote" in capsys.readouterr().err


@pytest.mark.parametrize("timeout", ["0", "-1s", "1ns"])
def test_a_call_with_no_time_left_exceeds_its_deadline(capsys, timeout):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"--endpoints=127.0.0.1:{silent.getsockname()[1]}"
        assert run("get", "a", endpoint, f"--command-timeout={timeout}") == 1
        assert capsys.readouterr().err == "Error: context deadline exceeded\n"


@pytest.mark.parametrize("words", [["help"], ["get", "--help"], ["lease", "-h"], ["help", "lease", "grant"]])
def test_help_starts_with_the_usage_line(capsys, words):
    assert run(*words) == 0
    assert capsys.readouterr().out.startswith("Usage: dualmode ctl")


def test_help_shows_inherited_flags_and_defaults(capsys):
    assert run("endpoint", "health", "--help") == 0
    text = " ".join(capsys.readouterr().out.split())
    assert "--cluster" in text
    assert re.search(r"--endpoints [^(]*\(default 127\.0\.0\.1:2379\)", text)
    assert re.search(r"--command-timeout [^(]*\(default 5s\)", text)


@pytest.mark.slow
def test_every_command_has_help_text():
    def walk(command):
        yield command
        for inner in getattr(command, "commands", {}).values():
            yield from walk(inner)

    assert [command.name for command in (*walk(CTL), *walk(UTL)) if not command.help] == []


@pytest.mark.slow
def test_a_program_named_etcdctl_behaves_as_etcdctl(tmp_path):
    link = tmp_path / "etcdctl"
    link.write_text(f"#!{sys.executable}\nfrom dualmode.main import console\nconsole()\n")
    link.chmod(0o755)
    result = subprocess.run([link, "version"], capture_output=True, text=True, check=True)
    assert result.stdout.startswith("etcdctl version: ")
    environment = os.environ | {"_ETCDCTL_COMPLETE": "bash_complete", "COMP_WORDS": "etcdctl lea", "COMP_CWORD": "1"}
    assert subprocess.run([link], capture_output=True, text=True, env=environment).stdout == "plain,lease\n"


@pytest.mark.slow
@pytest.mark.parametrize(("size_bytes", "error"), [(1_600_000, "etcdserver: request is too"), (3_000_000, "grpc: rec")])
def test_a_value_that_is_too_large_gets_a_remedy_before_etcdctls_error(capsys, size_bytes, error):
    with dualmode.Member() as member:
        assert run("put", "a", "v" * size_bytes, f"--endpoints={member.url}") == 1
    remedy, last = capsys.readouterr().err.splitlines()
    assert "--max-request-bytes" in remedy
    assert last.startswith(f"Error: {error}")


def test_top_shows_rates_and_replica_lag():
    """Two samples are taken 2 s apart. Cells 6 to 8 are the revision, writes per second and Raft entries behind."""

    def status(member, revision, index):
        header = {"member_id": member, "revision": revision}
        return pb.StatusResponse(header=header, leader=1, version="3.6.0", raftIndex=index, raftAppliedIndex=index)

    state = TopState({1: "one", 2: "two"})
    rows({"a": status(1, 10, 20), "b": status(2, 10, 20)}, state, 0.0)
    leader, follower, lost = rows({"a": status(1, 30, 45), "b": status(2, 10, 40), "c": "no answer"}, state, 2.0)
    assert leader[1:3] == ("one", "leader")
    assert leader[6:9] == ("30", "10", "0")
    assert follower[2] == "follower"
    assert follower[8] == "5"
    assert lost[-1] == "no answer"


def test_a_subcommand_without_its_group_is_suggested_in_full(capsys):
    assert run("health") == 1
    assert "Did you mean this?\n\tendpoint health\n\n" in capsys.readouterr().err


def test_commands_can_be_abbreviated(capsys):
    assert run("compact") == 128  # resolves to `compaction`, whose argument is missing
    assert "compaction command needs 1 argument" in capsys.readouterr().err
    for short, name in (("ch", "check"), ("u", "user")):  # Commands that etcdctl lacks do not make these ambiguous.
        assert run(short, "--help") == 0
        assert f"dualmode ctl {name} " in capsys.readouterr().out
    assert run("e") == 1  # edit, elect, endpoint
    assert 'unknown command "e" for "dualmode ctl"' in capsys.readouterr().err
    assert run("gett") == 1
    assert "Did you mean this?\n\tget\n" in capsys.readouterr().err


@pytest.mark.parametrize("words", [["defrag"], ["compaction", "5", "--physical"]])
def test_long_running_commands_detect_an_unreachable_server(words, capsys):
    assert run(*words, "--endpoints=127.0.0.1:1", "--command-timeout=50ms") == 1
    assert "connection error" in capsys.readouterr().err


def test_a_simple_command_imports_few_modules():
    """Scripts call `get` in loops, and imports dominate its cost."""
    script = (
        "import sys\nfrom dualmode.main import main\n"
        "main(['ctl', '--endpoints=127.0.0.1:1', '--command-timeout=10ms', 'get', 'a'], {})\n"
        "print(sorted({'trio', 'httpx', 'google', 'h2', 'structlog', 'dataclasses', 'ssl'} & sys.modules.keys()))"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert result.stdout == "[]\n", result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("name", ["put", "lock", "elect", "export", "import"])
def test_a_command_for_scripts_needs_no_event_loop(name):
    script = f"import sys, dualmode.ctl.etcdctl as ctl; ctl.CTL.commands[{name!r}]; sys.exit('trio' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0


@pytest.mark.parametrize(("flag", "expected"), [("100ms", [0.1, 5]), ("20s", [20, 20]), ("0", [2, 5])])
def test_the_dial_timeout_limits_the_first_attempt_and_never_shortens_a_later_one(monkeypatch, flag, expected):
    allowed = []

    class SlowLink(BlockingLink):
        async def unary(self, server, path, message, metadata, seconds, connect_seconds, repeatable):
            allowed.append(connect_seconds)
            if len(allowed) == 1:
                raise CallError(Code.UNAVAILABLE, "no connection", may_have_left=False)
            return b""

    monkeypatch.setattr(Session, "cluster", lambda self, link, real=Session.cluster: real(self, SlowLink()))
    assert run("put", "a", "b", f"--dial-timeout={flag}", "--command-timeout=10m") == 0
    assert allowed == expected
