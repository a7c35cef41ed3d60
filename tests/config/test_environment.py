"""Reading of ETCD_*, DUALMODE_* and unknown environment variables."""

from __future__ import annotations

import pytest

from dualmode.config.environment import read_environment
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.errors import ConfigError


def _effective_texts(environ: dict[str, str]) -> dict[str, str]:
    """Return the text that takes precedence for each option."""
    return {one.option.name: one.text for one in read_environment(environ).given}


def test_dualmode_variables_override_etcd_variables() -> None:
    assert _effective_texts({"ETCD_NAME": "a", "DUALMODE_NAME": "b"}) == {"name": "b"}
    assert _effective_texts({"ETCD_NAME": "a"}) == {"name": "a"}


def test_a_variable_overrides_its_experimental_spelling() -> None:
    environ = {"ETCD_CORRUPT_CHECK_TIME": "2s", "ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME": "1s"}
    assert _effective_texts(environ) == {"corrupt-check-time": "2s"}


def test_an_empty_variable_counts_as_unset() -> None:
    assert _effective_texts({"ETCD_NAME": ""}) == {}
    assert _effective_texts({"ETCD_NAME": "a", "DUALMODE_NAME": ""}) == {"name": "a"}


def test_the_source_names_the_variable() -> None:
    (one,) = read_environment({"ETCD_DATA_DIR": "/d"}).given
    assert (one.source.kind, str(one.source)) == ("environment", "ETCD_DATA_DIR")


def test_unknown_variables_only_produce_notices() -> None:
    reading = read_environment(
        {"ETCD_NAEM": "a", "ETCD_SERVICE_HOST": "h", "DUALMODE_QQQ": "", "HOME": "/", "ETCDCTL_API": "3"}
    )
    assert reading.given == []
    assert reading.errors == []
    assert reading.notices == [
        "DUALMODE_QQQ: unrecognized environment variable",
        "ETCD_NAEM: unrecognized environment variable, did you mean ETCD_NAME?",
        "ETCD_SERVICE_HOST: unrecognized environment variable",
    ]


def test_an_etcd_variable_that_has_no_flag_produces_no_notice() -> None:
    """etcd reads ETCD_UNSUPPORTED_ARCH directly, so it is not reported as an unrecognized variable."""
    assert read_environment({"ETCD_UNSUPPORTED_ARCH": "arm64"}).notices == []


def test_a_quoted_empty_value_counts_as_unset() -> None:
    assert _effective_texts({"ETCD_NAME": '""', "ETCD_DATA_DIR": "\r"}) == {}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "/data # on its own disk",
            "ETCD_DATA_DIR: /data # on its own disk contains a comment",
        ),
        ("/data\rETCD_NAME=a", "ETCD_DATA_DIR: contains a carriage return"),
    ],
)
def test_leftover_environment_file_syntax_is_refused(text: str, expected: str) -> None:
    reading = read_environment({"ETCD_DATA_DIR": text})
    assert reading.given == []
    assert reading.errors[0].startswith(expected)


def test_a_quoted_hash_sign_is_not_a_comment() -> None:
    assert _effective_texts({"ETCD_NAME": '"node #1"', "ETCD_INITIAL_CLUSTER_TOKEN": "a#b"}) == {
        "name": '"node #1"',
        "initial-cluster-token": "a#b",
    }


def test_a_byte_order_mark_before_a_variable_is_ignored() -> None:
    assert _effective_texts({"\ufeffETCD_NAME": "a"}) == {"name": "a"}


@pytest.mark.parametrize("command", ["", "member", "proxy", "grpc-proxy", "gateway"])
@pytest.mark.parametrize(
    "assignment",
    [
        "ETCD_VERSION=v3.5.21",
        "ETCD_VERSION=1",
        "DUALMODE_VERSION=0.6.0",
        "ETCD_HELP=1",
        "ETCD_H=10.0.0.1",
        "ETCD_V=3.5",
        "ETCD_SNAPSHOT=/backups/snapshot.db",
        "ETCD_FORCE=--force",
    ],
)
def test_a_variable_of_a_script_causes_only_a_warning(command: str, assignment: str) -> None:
    variable, text = assignment.split("=")
    mode = Mode.MEMBER if command in ("", "member") else Mode.PROXY
    loaded = load(command, [], {variable: text})
    assert loaded.settings(mode) == load(command, [], {}).settings(mode)
    assert not loaded.has_flag("version")
    assert not loaded.has_flag("help")
    assert sum(notice.startswith(f"{variable} is ignored") for notice in loaded.notices_for(mode)) == 1


@pytest.mark.parametrize(("name", "text"), [("mode", "cluster"), ("endpoints", "tcp://etcd"), ("workers", "a,b")])
def test_an_invalid_variable_stops_only_the_mode_that_uses_it(name: str, text: str) -> None:
    environ = {f"ETCD_{name.upper()}": text}
    assert load("", [], environ).settings(Mode.MEMBER) == load("", [], {}).settings(Mode.MEMBER)
    with pytest.raises(ConfigError, match=name.upper()):
        load("proxy", [], environ).settings(Mode.PROXY)
    with pytest.raises(ConfigError, match=name):
        load("member", [f"--{name}={text}"], {}).settings(Mode.MEMBER)


def test_a_scripts_cluster_size_is_ignored_only_where_the_members_are_given_as_for_etcd() -> None:
    manual = ["--initial-cluster=default=http://localhost:2380"]
    loaded = load("", manual, {"ETCD_CLUSTER_SIZE": "3"})
    assert loaded.settings(Mode.MEMBER) == load("", manual, {}).settings(Mode.MEMBER)
    assert loaded.notices[0].startswith("ETCD_CLUSTER_SIZE is ignored")
    for flags, variable in (([], "ETCD_CLUSTER_SIZE"), (manual, "DUALMODE_CLUSTER_SIZE")):
        with pytest.raises(ConfigError, match="--cluster-hosts"):
            load("", flags, {variable: "3"}).settings(Mode.MEMBER)


def test_etcds_proxy_command_warns_of_a_namespace_that_etcd_would_not_apply() -> None:
    [notice] = load("grpc-proxy", [], {"ETCD_NAMESPACE": "kube-system"}).notices_for(Mode.PROXY)
    assert notice.startswith("ETCD_NAMESPACE puts every key under a prefix")
    assert not load("grpc-proxy", [], {"DUALMODE_NAMESPACE": "a/"}).notices_for(Mode.PROXY)
