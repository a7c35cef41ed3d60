"""Common ways to launch etcd, and common mistakes: each works as intended or reports the cause."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

import pytest

from dualmode.config.load import Loaded, load
from dualmode.config.option import Mode
from dualmode.config.settings import MemberSettings
from dualmode.errors import ConfigError


def settings_and_notices(line: str = "", environ: dict[str, str] | None = None) -> tuple[MemberSettings, list[str]]:
    """Return the settings that a member would start with, and the notices."""
    loaded = load("", shlex.split(line), environ or {})
    settings = loaded.settings(Mode.MEMBER)
    assert isinstance(settings, MemberSettings)
    return settings, loaded.notices_for(Mode.MEMBER)


def start_errors(line: str = "", environ: dict[str, str] | None = None) -> list[str]:
    """Return the errors that prevent a member from starting."""
    loaded: Loaded = load("", shlex.split(line), environ or {})
    with pytest.raises(ConfigError) as caught:
        loaded.settings(Mode.MEMBER)
    return caught.value.faults


def test_the_flags_of_a_kubernetes_static_pod_are_accepted() -> None:
    """The pod mixes flags of two etcd releases, has a second port for probes and uses a legacy snapshot count."""
    settings, notices = settings_and_notices(
        "--advertise-client-urls=https://10.0.0.5:2379 --cert-file=/pki/server.crt --client-cert-auth=true "
        "--data-dir=/var/lib/etcd --feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s "
        "--initial-advertise-peer-urls=https://10.0.0.5:2380 --initial-cluster=cp=https://10.0.0.5:2380 "
        "--key-file=/pki/server.key --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.5:2379 "
        "--listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://10.0.0.5:2380 --name=cp "
        "--peer-cert-file=/pki/peer.crt --peer-client-cert-auth=true --peer-key-file=/pki/peer.key "
        "--peer-trusted-ca-file=/pki/ca.crt --snapshot-count=10000 --trusted-ca-file=/pki/ca.crt "
        "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s"
    )
    assert notices == []
    assert settings.core.initial_corrupt_check
    assert settings.core.watch_progress_seconds == 5
    assert len(settings.serving.client_urls) == 2


def test_the_options_of_a_compose_file_are_accepted() -> None:
    """The file uses single-dash and double-dash flags, and sets sizes in the environment."""
    settings, notices = settings_and_notices(
        "-advertise-client-urls=http://etcd:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd",
        {
            "ETCD_AUTO_COMPACTION_MODE": "revision",
            "ETCD_AUTO_COMPACTION_RETENTION": "1000",
            "ETCD_QUOTA_BACKEND_BYTES": "4294967296",
            "ETCD_SNAPSHOT_COUNT": "50000",
        },
    )
    assert notices == []
    assert (settings.core.auto_compaction_revisions, settings.core.quota_bytes) == (1000, 4 << 30)
    assert settings.data_dir == Path("/etcd")


def test_an_environment_file_from_a_python_template_is_accepted() -> None:
    """The file has capitalized booleans, and a trailing comma from a loop over hosts."""
    settings, notices = settings_and_notices(
        environ={
            "ETCD_NAME": "etcd1",
            "ETCD_INITIAL_CLUSTER": "etcd1=https://10.0.0.1:2380,etcd2=https://10.0.0.2:2380,",
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": "https://10.0.0.1:2380",
            "ETCD_LISTEN_CLIENT_URLS": "https://10.0.0.1:2379,https://127.0.0.1:2379,",
            "ETCD_ADVERTISE_CLIENT_URLS": "https://10.0.0.1:2379",
            "ETCD_CLIENT_CERT_AUTH": "True",
            "ETCD_PEER_CLIENT_CERT_AUTH": "False",
            "ETCD_CERT_FILE": "/c",
            "ETCD_KEY_FILE": "/k",
            "ETCD_TRUSTED_CA_FILE": "/ca",
            "ETCD_PEER_TRUSTED_CA_FILE": "",
            "ETCDCTL_API": "3",
        }
    )
    assert notices == []
    assert list(settings.cluster.initial_cluster) == ["etcd1", "etcd2"]
    assert len(settings.serving.client_urls) == 2
    assert settings.serving.tls.client_cert_auth
    assert not settings.cluster.peer_tls.client_cert_auth


def test_a_flag_overrides_its_variable() -> None:
    """etcd refuses this combination since 3.4, which broke units that used to work."""
    assert settings_and_notices("--name=m2", {"ETCD_NAME": "m1"})[0].name == "m2"


def test_mapping_syntax_in_a_docker_compose_environment_list_produces_a_notice() -> None:
    settings, notices = settings_and_notices(environ={"ETCD_NAME: node0": ""})
    assert settings.name == "default"
    assert notices == ["ETCD_NAME: node0: invalid variable name; in a Compose list, write ETCD_NAME=node0"]


def test_a_stray_backslash_in_a_systemd_unit_is_diagnosed() -> None:
    """The backslash joins the next line of the unit to the command."""
    (error,) = start_errors("--enable-grpc-gateway Restart=on-failure")
    assert "it looks like a systemd setting; check for a stray backslash before it" in error


def test_doubled_backslashes_are_diagnosed() -> None:
    (error,) = start_errors("--name m1 '\\' --data-dir d")
    assert "a single backslash at the very end of the line" in error


def test_a_typographic_dash_is_diagnosed() -> None:
    assert "write -- instead" in start_errors("\u2013name m1")[0]


def test_an_unexpanded_command_substitution_produces_a_notice() -> None:
    """systemd does not run commands in an environment file, so etcd would use the literal text as a name."""
    _, notices = settings_and_notices(environ={"ETCD_NAME": "$(hostname -s)"})
    assert notices == ["ETCD_NAME: $(hostname -s) contains an unexpanded placeholder"]


@pytest.mark.parametrize("host", ["$(POD_IP)", "etcd", "{{ ip }}"])
def test_host_names_and_placeholders_in_listen_urls_are_refused(host: str) -> None:
    line = f"--advertise-client-urls=http://a:1 --listen-client-urls='http://{host}:2379'"
    assert any(host in error for error in start_errors(line))


def test_advertising_a_wildcard_address_produces_a_notice() -> None:
    """Clients that list the members would try to connect to themselves."""
    _, notices = settings_and_notices(
        "--listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://0.0.0.0:2379"
    )
    assert notices == [
        "--advertise-client-urls: http://0.0.0.0:2379 is a wildcard address; advertise an address that others can reach"
    ]


_CERTIFICATES = "--cert-file=c --key-file=k --client-cert-auth --trusted-ca-file=a"


@pytest.mark.parametrize(
    ("line", "notice"),
    [
        ("--cert-file=c --key-file=k", "--cert-file, --key-file: no effect on http://localhost:2379"),
        ("--peer-auto-tls", "--peer-auto-tls: no effect on http://localhost:2380"),
        ("--client-cert-auth=false", None),
        (
            "--cert-file=c --key-file=k --trusted-ca-file=a --listen-metrics-urls=https://[::1]:1",
            "--cert-file, --key-file, --trusted-ca-file: no effect on http://localhost:2379",
        ),
        (f"{_CERTIFICATES} --listen-client-urls=https://[::1]:1 --advertise-client-urls=https://[::1]:1", None),
        (
            f"{_CERTIFICATES} --listen-client-urls=https://[::1]:1,unix:///s --advertise-client-urls=https://[::1]:1",
            "--cert-file, --key-file, --client-cert-auth, --trusted-ca-file: no effect on unix:///s",
        ),
    ],
)
def test_certificates_for_plaintext_listeners_produce_a_notice(line: str, notice: str | None) -> None:
    """The member would never request the client certificates that its flags configure."""
    _, notices = settings_and_notices(line)
    assert notices == ([f"{notice}, where TLS is not used"] if notice else [])


@pytest.mark.parametrize(
    "line",
    [
        pytest.param("--peer-client-cert-auth", id="a single member with the default peer URL"),
        pytest.param("--listen-peer-urls=http://0.0.0.0:2380 --peer-cert-allowed-cn=peer", id="before turning on TLS"),
        pytest.param(
            "--peer-client-cert-auth --listen-peer-urls=http://0.0.0.0:2380 --cluster-hosts=m1 --cluster-size=1 "
            "--cluster-allow-insecure-peers",
            id="the same in an unattended cluster",
        ),
        pytest.param(
            "--peer-client-cert-auth --listen-peer-urls=http://0.0.0.0:1,https://0.0.0.0:2", id="both schemes"
        ),
    ],
)
def test_a_deliberate_plain_peer_url_only_produces_a_notice(line: str) -> None:
    _, notices = settings_and_notices(f"--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a {line}")
    assert any("where TLS is not used" in notice for notice in notices)


def test_whitelist_entries_that_are_not_host_names_produce_notices() -> None:
    """Requests are matched by host name only, so these entries can never match."""
    _, notices = settings_and_notices("--host-whitelist=a.org,::1,a.org:2379,https://a.org,*.a.org,10.0.0.1")
    assert notices == [
        f"--host-whitelist: {name} matches no host; omit schemes, ports and wildcards"
        for name in ("a.org:2379", "https://a.org", "*.a.org")
    ]


def test_max_concurrent_streams_is_capped_with_a_notice() -> None:
    _, notices = settings_and_notices("--max-concurrent-streams=4294967295")
    assert notices == ["--max-concurrent-streams: capped at the maximum of 16384"]


def test_kubernetes_service_variables_change_no_setting() -> None:
    """Kubernetes sets these variables in every pod of the namespace; none of them is an option."""
    service_variables = {
        "ETCD_SERVICE_HOST": "10.43.0.9",
        "ETCD_SERVICE_PORT_CLIENT": "2379",
        "ETCD_PORT": "tcp://10.43.0.9:2379",
        "ETCD_PORT_2379_TCP_ADDR": "10.43.0.9",
    }
    settings, notices = settings_and_notices(environ=service_variables)
    assert settings == settings_and_notices()[0]
    assert len(notices) == len(service_variables)


def test_a_json_file_generated_by_helm_or_an_operator_is_accepted(tmp_path: Path) -> None:
    """The file is JSON, with numbers in float notation and empty strings for disabled options."""
    file = tmp_path / "etcd.conf"
    file.write_text(
        '{"name":"etcd-0","quota-backend-bytes":8.589934592e+09,"snapshot-count":1e+06,"discovery-srv":"",'
        '"log-outputs":["stdout"],"client-transport-security":{"auto-tls":false,"cert-file":""},"cors":"",'
        '"election-timeout":1000.0,"grpc-keepalive-interval":6e+11}'
    )
    settings, notices = settings_and_notices(f"--config-file={file}")
    assert notices == []
    assert (settings.core.quota_bytes, settings.core.snapshot_count) == (8 << 30, 1_000_000)
    assert settings.serving.keepalive_interval_seconds == 600


def test_a_duration_without_a_unit_in_the_file_means_nanoseconds(tmp_path: Path) -> None:
    """etcd reads a bare number as nanoseconds, but an operator who writes 5 means seconds."""
    file = tmp_path / "etcd.yml"
    file.write_text("warning-apply-duration: 5\ngrpc-keepalive-interval: 5000000000\ncorrupt-check-time: 0\n")
    settings, notices = settings_and_notices(f"--config-file={file}")
    assert settings.serving.keepalive_interval_seconds == 5
    assert notices == [
        f"{file} line 1, warning-apply-duration: 5ns is under 1 microsecond; a bare number means nanoseconds, "
        "so add a unit"
    ]


def test_a_folded_yaml_list_is_parsed(tmp_path: Path) -> None:
    """YAML folds the lines of a long list and leaves a space after each comma."""
    file = tmp_path / "etcd.yml"
    file.write_text("name: a\ninitial-cluster: >\n  a=http://10.0.0.1:2380,\n  b=http://10.0.0.2:2380\n")
    values: Any = load("", [f"--config-file={file}"], {}).values
    assert list(values["initial-cluster"]) == ["a", "b"]
