"""ETCD_* variables that override a configuration file are logged, and refused if they hide data or turn off TLS."""

from __future__ import annotations

from pathlib import Path

import pytest

from dualmode.config.load import load
from dualmode.errors import ConfigError, StartError
from dualmode.start import ChosenMode, choose
from tests.harness.data_directories import add_data

TLS = """\
listen-client-urls: https://127.0.0.1:2379
advertise-client-urls: https://127.0.0.1:2379
listen-peer-urls: https://127.0.0.1:2380
client-transport-security: {auto-tls: true, client-cert-auth: true, trusted-ca-file: ca.pem}
peer-transport-security: {auto-tls: true}
"""


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def choose_with_file(file: str, *flags: str, command: str = "", **environ: str) -> ChosenMode:
    """Load `file` with these flags and variables, and return the chosen mode and settings."""
    Path("member.yml").write_text(file)
    return choose(load(command, ["--config-file=member.yml", *flags], environ))


def test_each_etcd_variable_that_overrides_the_file_produces_a_notice() -> None:
    """etcd ignores its variables when given a file, so those that take effect here are reported.

    That includes options that the file leaves at their default, but not DUALMODE_* variables.
    """
    choice = choose_with_file(
        "name: one\nsnapshot-count: 5\nmax-wals: 3\nmax-txn-ops: 9\n",
        "--max-txn-ops=11",
        ETCD_SNAPSHOT_COUNT="6",
        ETCD_QUOTA_BACKEND_BYTES="9000000",
        ETCD_NAME="one",  # Equal to the file.
        ETCD_MAX_TXN_OPS="10",  # Overridden by the flag.
        DUALMODE_MAX_WALS="4",
    )
    named = sorted(notice.split()[0] for notice in choice.notices if "etcd would ignore" in notice)
    assert named == ["ETCD_QUOTA_BACKEND_BYTES", "ETCD_SNAPSHOT_COUNT"]
    assert choice.settings.core.snapshot_count == 6


def test_variables_override_nothing_without_a_file() -> None:
    """Although the default directory holds data, choosing another one is neither refused nor reported."""
    add_data("default.etcd")
    assert choose(load("", [], {"ETCD_DATA_DIR": "other"})).notices == []


@pytest.mark.parametrize(
    ("file", "directory", "variable"),
    [("data-dir: data", "data", "ETCD_DATA_DIR"), ("name: one", "one.etcd", "ETCD_NAME")],
)
def test_an_etcd_variable_may_not_replace_a_used_data_dir_with_an_empty_one(
    file: str, directory: str, variable: str
) -> None:
    """etcd ignores its variables when given a file, so obeying one could silently start an empty member.

    A DUALMODE_* variable is allowed to, and so is one that selects a directory with data.
    """
    selected = choose_with_file(file, **{variable: "other"}).settings.data_dir
    add_data(directory)
    with pytest.raises(StartError, match=f"{variable} selects the empty data dir {selected}, .* {directory}"):
        choose_with_file(file, **{variable: "other"})
    assert choose_with_file(file, **{variable.replace("ETCD", "DUALMODE"): "other"}).settings.data_dir == selected
    add_data(str(selected))
    assert choose_with_file(file, **{variable: "other"}).settings.data_dir == selected


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("ETCD_LISTEN_CLIENT_URLS", "https://127.0.0.1:2379,http://127.0.0.1:4001"),
        ("ETCD_LISTEN_PEER_URLS", "http://127.0.0.1:2380"),
        ("ETCD_CLIENT_CERT_AUTH", "false"),
    ],
)
def test_only_a_dualmode_variable_may_turn_off_the_tls_of_the_file(variable: str, value: str) -> None:
    """etcd ignores ETCD_* variables when given a file, so a leftover one must not weaken the file's TLS."""
    with pytest.raises(ConfigError, match=f"{variable} turns off the TLS setting of member.yml"):
        choose_with_file(TLS, **{variable: value})
    choose_with_file(TLS, **{variable.replace("ETCD", "DUALMODE"): value})


@pytest.mark.parametrize("prefix", ["ETCD", "DUALMODE"])
def test_no_variable_may_leave_the_files_client_certificates_without_tls(prefix: str) -> None:
    with pytest.raises(ConfigError, match=f"{prefix}_LISTEN_CLIENT_URLS"):
        choose_with_file(TLS, **{f"{prefix}_LISTEN_CLIENT_URLS": "http://127.0.0.1:2379"})


def test_turning_off_a_proxys_upstream_tls_is_refused() -> None:
    with pytest.raises(ConfigError, match="ETCD_ENDPOINTS turns off the TLS setting"):
        choose_with_file("endpoints: https://127.0.0.1:2379", command="proxy", ETCD_ENDPOINTS="http://127.0.0.1:2379")


def test_an_etcd_variable_may_move_a_tls_listener_to_another_port() -> None:
    choice = choose_with_file(TLS, ETCD_LISTEN_CLIENT_URLS="https://127.0.0.1:12379")
    assert any(notice.startswith("ETCD_LISTEN_CLIENT_URLS overrides member.yml") for notice in choice.notices)


def test_an_etcd_variable_may_not_select_an_empty_data_dir_if_the_file_sets_wal_dir() -> None:
    add_data("data")
    with pytest.raises(StartError, match="ETCD_DATA_DIR selects the empty data dir"):
        choose_with_file("data-dir: data\nwal-dir: data/member/wal", ETCD_DATA_DIR="other")
