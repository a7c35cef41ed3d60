"""The dispatcher, with a fake runner that records its arguments."""

from __future__ import annotations

import io
import json
import sys
from pathlib import Path
from typing import Any

import pytest

from dualmode.config.settings import MemberSettings, ProxySettings
from dualmode.errors import StartError
from dualmode.main import console, main, split_command
from dualmode.runtime import log


class Dispatcher:
    """A harness that runs `main` in its own directory."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
        self.directory = directory
        self.code = 0
        self.started: list[MemberSettings | ProxySettings] = []
        self.logs: list[tuple[Any, ...]] = []
        self.out = self.err = ""
        self._capsys = capsys
        monkeypatch.chdir(directory)
        # Logging is process-wide, so a real configuration would outlast this test.
        monkeypatch.setattr(log, "configure", lambda *arguments, has_backlog: self.logs.append(arguments))

    def __call__(self, line: str = "", **environ: str) -> int:
        code = main(line.split(), environ, self._run)
        self.out, self.err = self._capsys.readouterr()
        return code

    def _run(self, settings: MemberSettings | ProxySettings) -> int:
        self.started.append(settings)
        return self.code


@pytest.fixture
def dualmode(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Dispatcher:
    return Dispatcher(tmp_path, monkeypatch, capsys)


@pytest.mark.parametrize(
    ("argv", "command", "arguments"),
    [
        ([], "", []),
        (["--name=a"], "", ["--name=a"]),
        (["member", "--name=a"], "member", ["--name=a"]),
        (["proxy"], "proxy", []),
        (["version"], "version", []),
        (["gateway"], "", ["gateway"]),
        (["gateway", "start", "--endpoints=a:1"], "gateway", ["--endpoints=a:1"]),
        (["grpc-proxy", "start", "--endpoints=a:1"], "grpc-proxy", ["--endpoints=a:1"]),
        (["gateway", "--endpoints=a:1", "start"], "gateway", ["--endpoints=a:1"]),
        (["gateway", "--listen-addr", "a:1", "start", "--debug"], "gateway", ["--listen-addr", "a:1", "--debug"]),
        (["grpc-proxy", "--auto-tls", "start"], "grpc-proxy", ["--auto-tls"]),
        (["grpc-proxy", "--namespace", "start", "start"], "grpc-proxy", ["--namespace", "start"]),
        (["grpc-proxy", "--namespace", "start"], "", ["grpc-proxy", "--namespace", "start"]),
        (["--name", "member"], "", ["--name", "member"]),
    ],
)
def test_the_first_word_is_the_command(argv: list[str], command: str, arguments: list[str]) -> None:
    assert split_command(argv) == (command, arguments)


@pytest.mark.parametrize(
    ("line", "existing", "kind"),
    [
        ("", "", MemberSettings),
        ("--proxy=on", "", ProxySettings),
        ("--proxy=readonly", "", ProxySettings),
        ("--proxy=off", "", MemberSettings),
        ("", "default.etcd/member", MemberSettings),
        ("--proxy=on", "default.etcd/member", MemberSettings),  # the data dir wins, as in etcd
        ("", "default.etcd/proxy", ProxySettings),
        ("--proxy=off", "default.etcd/proxy", ProxySettings),
        ("--data-dir=d", "d/proxy", ProxySettings),
        ("--name=m1", "m1.etcd/proxy", ProxySettings),
        ("member", "", MemberSettings),
        ("member", "default.etcd/member", MemberSettings),
        ("proxy", "", ProxySettings),
        ("proxy", "default.proxy/proxy", ProxySettings),
        ("proxy", "default.etcd/member", ProxySettings),  # it has a data dir of its own
    ],
)
def test_the_mode_follows_the_command_and_the_existing_data_dir(
    line: str, existing: str, kind: type, dualmode: Dispatcher
) -> None:
    """The `member` and `proxy` commands fix the mode. Without one, an existing data dir decides, and then --proxy."""
    if existing:
        (dualmode.directory / existing).mkdir(parents=True)
    assert dualmode(line) == 0
    (settings,) = dualmode.started
    assert type(settings) is kind
    # The mode creates the directory after it has bound its ports.
    assert {path.name for path in dualmode.directory.iterdir()} == ({Path(existing).parts[0]} if existing else set())


@pytest.mark.parametrize(
    ("line", "existing", "message"),
    [
        ("", ["d/member", "d/proxy"], "both member and proxy directories exist"),
        ("member", ["d/member", "d/proxy"], "both member and proxy directories exist"),
        ("member", ["d/proxy"], "d is the data dir of a proxy and cannot be used by a member"),
        ("proxy", ["d/member"], "d is the data dir of a member and cannot be used by a proxy"),
        ("--convert-etcd-data=false", ["d/member/snap/db"], "d was written by etcd"),
        ("--cluster-hosts=a,b,c", ["d/member/snap/db"], "d was written by etcd"),
        ("--proxy=on", ["d/member/snap/db"], "d was written by etcd"),
        ("proxy", ["d/member/snap/db"], "d was written by etcd"),
        ("member", ["d/member/wal/0-0.wal"], "has a write-ahead log, but no database"),
    ],
)
def test_unusable_data_dirs_are_refused(line: str, existing: list[str], message: str, dualmode: Dispatcher) -> None:
    for path in existing:
        created = dualmode.directory / path
        created.parent.mkdir(parents=True, exist_ok=True)
        (created.touch if created.name == "db" else created.mkdir)()
    before = sorted(dualmode.directory.rglob("*"))
    assert dualmode(f"{line} --data-dir=d") == 1
    assert dualmode.err.startswith("dualmode: ")
    assert message in dualmode.err
    assert len(dualmode.err.splitlines()) == 1
    assert dualmode.started == []
    assert sorted(dualmode.directory.rglob("*")) == before


def test_configuration_errors_prevent_startup(dualmode: Dispatcher) -> None:
    assert dualmode("--nmae=a --pre-vote=x", ETCD_HEARTBEAT_INTERVAL="-1") == 2
    assert dualmode.err.splitlines() == [
        "dualmode: 3 errors in the configuration; nothing was started:",
        "  flag provided but not defined: --nmae, did you mean --name?",
        "  ETCD_HEARTBEAT_INTERVAL: -1 is negative",
        '  --pre-vote: invalid boolean value "x", it must be true or false',
        "`dualmode help member` and `dualmode help proxy` list all options.",
    ]
    assert dualmode.started == []
    assert list(dualmode.directory.iterdir()) == []


def test_a_single_error_is_reported_in_the_singular(dualmode: Dispatcher) -> None:
    assert dualmode("nonsense") == 2
    assert dualmode.err.splitlines()[:2] == [
        "dualmode: 1 error in the configuration; nothing was started:",
        "  'nonsense' is not a valid flag",
    ]


@pytest.mark.parametrize(
    ("line", "suggestion"),
    [("memebr", "member"), ("prxy --help", "proxy"), ("put a b", "ctl put"), ("gateway", "gateway start")],
)
def test_an_unknown_command_gets_a_suggestion(dualmode: Dispatcher, line: str, suggestion: str) -> None:
    assert dualmode(line) == 2
    assert f"did you mean `dualmode {suggestion}`?" in dualmode.err
    assert "1 error" in dualmode.err


def test_the_log_is_configured_before_anything_runs(dualmode: Dispatcher) -> None:
    dualmode("--log-level=debug --log-format=console --log-outputs=stdout")
    assert dualmode.logs == [("debug", "console", ("stdout",), None)]


def test_main_returns_the_exit_code_of_the_member_or_proxy(dualmode: Dispatcher) -> None:
    """`dualmode.code` is what the fake member returns, and calling `dualmode` runs `main`."""
    dualmode.code = 1
    assert dualmode() == 1
    assert dualmode.err == ""


def test_an_error_exit_names_the_log_file(dualmode: Dispatcher) -> None:
    dualmode.code = 1
    assert dualmode("--log-outputs=/var/log/dualmode.log") == 1
    assert dualmode.err == "dualmode: exited with an error; see /var/log/dualmode.log\n"


def test_notices_are_logged(dualmode: Dispatcher, monkeypatch: pytest.MonkeyPatch) -> None:
    warnings: list[str] = []
    monkeypatch.setattr(log.log, "warning", warnings.append, raising=False)
    (dualmode.directory / "default.etcd" / "member").mkdir(parents=True)
    (dualmode.directory / "default.etcd" / "notes").touch()
    dualmode("--enable-v2 --proxy=on", ETCD_NAEM="x")
    assert warnings == [
        "ETCD_NAEM: unrecognized environment variable, did you mean ETCD_NAME?",
        "--enable-v2 is ignored: the v2 API is not supported, as in etcd 3.6",
        "found notes in the data directory, which dualmode did not create",
        "--proxy is ignored: default.etcd is a member's data directory",
    ]


def test_a_log_setup_error_is_reported_in_one_line(dualmode: Dispatcher, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, has_backlog: bool) -> None:
        raise StartError("cannot open '/x'")

    monkeypatch.setattr(log, "configure", refuse)
    assert dualmode() == 1
    assert dualmode.err == "dualmode: cannot open '/x'\n"
    assert list(dualmode.directory.iterdir()) == []


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("--help", "Usage:"),
        ("-h --nmae=x", "Usage:"),
        ("help", "Usage:"),
        ("member --help", "dualmode member: a full etcd v3 server"),
        ("help proxy", "dualmode proxy: a proxy"),
        ("config --help", "dualmode config"),
        ("--version", "etcd Version: "),
        ("version", "dualmode Version: "),
    ],
)
def test_informational_commands_have_no_side_effects(line: str, expected: str, dualmode: Dispatcher) -> None:
    assert dualmode(line) == 0
    assert expected in dualmode.out
    assert dualmode.err == ""
    assert dualmode.started == []
    assert list(dualmode.directory.iterdir()) == []


def test_config_prints_options_without_starting(dualmode: Dispatcher) -> None:
    assert dualmode("config proxy -w json --name=p --enable-v2") == 0
    rows = {row["name"]: row for row in json.loads(dualmode.out)}
    assert rows["name"]["value"] == "p"
    assert rows["endpoints"]["value"] == "http://127.0.0.1:2379"
    assert dualmode.err == "notice: --enable-v2 is ignored: the v2 API is not supported, as in etcd 3.6\n"
    assert list(dualmode.directory.iterdir()) == []


def test_config_infers_the_mode_from_the_data_dir(dualmode: Dispatcher) -> None:
    (dualmode.directory / "default.etcd" / "proxy").mkdir(parents=True)
    assert dualmode("config") == 0
    assert "\nendpoints " in dualmode.out


def test_config_reports_errors(dualmode: Dispatcher) -> None:
    assert dualmode("config --heartbeat-interval=0") == 2
    assert "--heartbeat-interval must be >0" in dualmode.err
    assert dualmode.out == ""


def test_the_certs_command_is_dispatched(dualmode: Dispatcher) -> None:
    assert dualmode("certs --help") == 0
    assert "create" in dualmode.out


def test_characters_that_the_terminal_cannot_encode_are_escaped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    screen = io.BytesIO()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(screen, encoding="latin-1"))
    monkeypatch.setattr(sys, "argv", ["dualmode", "config", "--name=M\u00fcnchen \u6771\u4eac"])
    with pytest.raises(SystemExit) as raised:
        console()
    assert raised.value.code == 0
    assert b"M\xfcnchen \\u6771\\u4eac" in screen.getvalue()
