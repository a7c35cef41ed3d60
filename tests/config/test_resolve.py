"""Conversion of options to settings: units, dependent defaults and the meanings of 0."""

from __future__ import annotations

import math
from pathlib import Path

import pytest

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.resolve import retention
from dualmode.config.settings import DEFAULT_QUOTA_BYTES, CoreSettings, MemberSettings, ProxySettings


def _member(line: str = "", command: str = "") -> MemberSettings:
    settings = load(command, line.split(), {}).settings(Mode.MEMBER)
    assert isinstance(settings, MemberSettings)
    return settings


def _proxy(line: str = "", command: str = "proxy") -> ProxySettings:
    settings = load(command, line.split(), {}).settings(Mode.PROXY)
    assert isinstance(settings, ProxySettings)
    return settings


def test_a_member_without_options_has_the_etcd_defaults() -> None:
    settings = _member()
    assert settings.data_dir == Path("default.etcd")
    assert settings.member_dir == Path("default.etcd/member")
    assert settings.wal_dir == Path("default.etcd/member/wal")
    assert [str(url) for url in settings.serving.client_urls] == ["http://localhost:2379"]
    assert {name: list(map(str, urls)) for name, urls in settings.cluster.initial_cluster.items()} == {
        "default": ["http://localhost:2380"]
    }
    assert (settings.core.heartbeat_seconds, settings.core.election_seconds) == (0.1, 1.0)
    assert settings.core.quota_bytes == DEFAULT_QUOTA_BYTES
    assert settings.core.fsync
    assert settings.serving.keepalive_interval_seconds == 7200.0
    assert settings.log.outputs == ("default",)
    assert not settings.serving.tls.cert_file
    assert not settings.cluster.discovery.is_wanted


def test_members_that_tests_create_have_the_products_defaults() -> None:
    assert CoreSettings(Path("default.etcd")) == _member().core


def test_zero_values_and_invalid_bcrypt_costs_select_the_default() -> None:
    settings = _member(
        "--snapshot-count=0 --auth-token-ttl=0 --experimental-compaction-batch-limit=0 --max-concurrent-streams=0 "
        "--bcrypt-cost=3 --watch-progress-notify-interval=0"
    )
    default = _member()
    assert settings.core.snapshot_count == default.core.snapshot_count > 0
    assert settings.core.compaction_step_rows == default.core.compaction_step_rows > 0
    assert settings.serving.concurrent_streams == default.serving.concurrent_streams > 0
    assert settings.core.watch_progress_seconds == default.core.watch_progress_seconds > 0
    assert settings.core.auth == default.core.auth


def test_a_zero_keepalive_timeout_means_no_timeout_or_the_default() -> None:
    """Taken literally, a timeout of 0 seconds would close every connection that does not respond instantly."""
    assert _member("--grpc-keepalive-timeout=0").serving.keepalive_timeout_seconds == math.inf
    assert _proxy("--dial-keepalive-timeout=0").keepalive_timeout_seconds == 20
    discovery = "--discovery-dial-timeout=0 --discovery-request-timeout=0 --discovery-keepalive-timeout=0"
    assert _member(discovery).cluster == _member().cluster


def test_zero_peer_timeouts_disable_the_timeouts() -> None:
    """Taken literally, a timeout of 0 seconds would close every peer connection."""
    core = _member("--raft-read-timeout=0 --raft-write-timeout=0s").core
    assert (core.peer_read_seconds, core.peer_write_seconds) == (math.inf, math.inf)


def test_the_legacy_debug_flag_sets_the_log_level() -> None:
    assert _member("--debug").log.level == "debug"
    assert _member("--debug --log-level=warn").log.level == "warn"
    assert _member("--debug=false").log.level == "info"


def test_choices_accept_alternative_spellings() -> None:
    assert _member("--log-level=INFO").log.level == "info"
    assert _member("--log-level=warning").log.level == "warn"
    assert _member("--log-level=").log.level == "info"
    assert _member("--auto-compaction-mode= --metrics=").core.auto_compaction_mode == "periodic"


def test_a_negative_batch_limit_is_accepted_as_in_etcd() -> None:
    assert _member("--backend-batch-limit=-1") == _member("")


def test_the_name_determines_the_default_data_dir_and_initial_cluster() -> None:
    settings = _member("--name m1 --initial-advertise-peer-urls http://10.0.0.1:2380")
    assert settings.data_dir == Path("m1.etcd")
    assert list(settings.cluster.initial_cluster) == ["m1"]
    assert [str(url) for url in settings.cluster.initial_cluster["m1"]] == ["http://10.0.0.1:2380"]


def test_discovery_disables_the_default_initial_cluster() -> None:
    settings = _member("--discovery-endpoints d:1 --discovery-token t --discovery-user u:secret")
    discovery = settings.cluster.discovery
    assert settings.cluster.initial_cluster == {}
    assert discovery.is_wanted
    assert (discovery.user, discovery.password) == ("u", "secret")
    assert discovery.dial_timeout_seconds == 2.0
    assert (
        _member(
            "--discovery-endpoints d:1 --discovery-token t --discovery-user u --discovery-password p"
        ).cluster.discovery.password
        == "p"
    )


@pytest.mark.parametrize(("text", "quota"), [("0", 2 << 30), ("-1", None), ("1000", 1000)])
def test_a_quota_of_zero_selects_the_default_and_a_negative_one_disables_it(text: str, quota: int | None) -> None:
    assert _member(f"--quota-backend-bytes={text}").core.quota_bytes == quota


@pytest.mark.parametrize(
    ("mode", "text", "kept"),
    [
        ("periodic", "0", (0, 0)),
        ("periodic", "", (0, 0)),
        ("periodic", "1", (3_600_000_000_000, 0)),
        ("periodic", "5m", (300_000_000_000, 0)),
        ("revision", "1000", (0, 1000)),
    ],
)
def test_retention_is_converted_to_nanoseconds_or_revisions(mode: str, text: str, kept: tuple[int, int]) -> None:
    """`kept` is (nanoseconds, revisions). In periodic mode a bare number means hours."""
    assert retention(mode, text) == kept


@pytest.mark.parametrize("hours", ["9999999", "9" * 30])
def test_more_hours_of_retention_than_a_duration_holds_count_as_the_longest_duration(hours: str) -> None:
    assert retention("periodic", hours) == (2**63 - 1, 0)


def test_the_retention_flag_reaches_the_settings() -> None:
    assert _member("--auto-compaction-retention=90s").core.auto_compaction_seconds == 90.0
    settings = _member("--auto-compaction-mode=revision --auto-compaction-retention=7")
    assert (settings.core.auto_compaction_mode, settings.core.auto_compaction_revisions) == ("revision", 7)


def test_client_and_peer_tls_flags_reach_separate_settings() -> None:
    line = (
        "--cert-file=a --key-file=b --trusted-ca-file=c --client-cert-auth --client-crl-file=d"
        " --client-cert-allowed-hostname=e --peer-cert-file=f --peer-key-file=g --peer-trusted-ca-file=h"
        " --peer-crl-file=i --peer-cert-allowed-cn=j,k --peer-cert-allowed-hostname=l --cipher-suites=m,n"
        " --peer-auto-tls --experimental-peer-skip-client-san-verification"
        " --listen-client-urls=https://[::1]:1 --advertise-client-urls=https://[::1]:1"
    )
    settings = _member(line)
    client, peer = settings.serving.tls, settings.cluster.peer_tls
    assert (client.cert_file, client.key_file, client.trusted_ca_file, client.crl_file) == ("a", "b", "c", "d")
    assert (client.client_cert_auth, peer.client_cert_auth) == (True, False)
    assert (client.allowed_hostnames, client.allowed_common_names) == (("e",), ())
    assert (peer.cert_file, peer.key_file, peer.trusted_ca_file, peer.crl_file) == ("f", "g", "h", "i")
    assert (peer.allowed_common_names, peer.allowed_hostnames) == (("j", "k"), ("l",))
    assert client.cipher_suites == peer.cipher_suites == ("m", "n")
    assert (client.is_automatic, peer.is_automatic) == (False, True)


@pytest.mark.parametrize(
    ("line", "checks"),
    [
        ("", (True, False)),
        ("--initial-corrupt-check=false", (False, False)),
        ("--experimental-initial-corrupt-check", (True, False)),
        ("--feature-gates=InitialCorruptCheck=true", (True, False)),
        ("--feature-gates=AllAlpha=true", (True, True)),
        ("--feature-gates=AllAlpha=true,InitialCorruptCheck=false", (False, True)),
        ("--feature-gates=AllBeta=true", (True, False)),
    ],
)
def test_feature_gates_and_flags_select_the_corruption_check_and_lease_checkpoints(
    line: str, checks: tuple[bool, bool]
) -> None:
    """The initial corruption check is on by default and lease checkpoints are off. A named gate overrides AllAlpha."""
    core = _member(line).core
    assert (core.initial_corrupt_check, core.lease_checkpoint) == checks


@pytest.mark.parametrize(
    ("line", "stops"),
    [
        ("", False),
        ("--feature-gates=StopGRPCServiceOnDefrag=true", True),
        ("--experimental-stop-grpc-service-on-defrag", True),
    ],
)
def test_stop_grpc_service_on_defrag_is_set_by_its_feature_gate_or_flag(line: str, stops: bool) -> None:
    assert _member(line).stop_serving_on_defragmentation is stops


def test_defaults_of_the_proxy_command() -> None:
    settings = _proxy()
    assert settings.data_dir == Path("default.proxy")
    assert settings.proxy_dir == Path("default.proxy/proxy")
    assert [str(url) for url in settings.serving.client_urls] == ["http://127.0.0.1:23790"]
    assert [str(url) for url in settings.endpoints] == ["http://127.0.0.1:2379"]
    assert settings.member_peer_urls == ()
    assert not settings.is_readonly


def test_defaults_of_etcds_proxy_mode() -> None:
    settings = _proxy("--proxy=readonly --initial-cluster=a=http://a:1,b=http://b:1", command="")
    assert settings.data_dir == Path("default.etcd")
    assert [str(url) for url in settings.serving.client_urls] == ["http://localhost:2379"]
    assert [str(url) for url in settings.member_peer_urls] == ["http://a:1", "http://b:1"]
    assert settings.endpoints == ()
    assert settings.is_readonly


def test_etcds_proxy_mode_defaults_to_a_local_peer() -> None:
    assert [str(url) for url in _proxy("--proxy=on", command="").member_peer_urls] == ["http://localhost:2380"]


@pytest.mark.parametrize(
    ("line", "endpoints", "peers", "domain"),
    [
        ("--endpoints=b:1,a:1", ["http://b:1", "http://a:1"], [], ""),
        ("--initial-cluster=x=http://a:1", [], ["http://a:1"], ""),
        ("--endpoints=b:1 --initial-cluster=x=http://a:1", ["http://b:1"], [], ""),
        ("--discovery-srv=d", [], [], "d"),
        ("--discovery-srv=d --initial-cluster=x=http://a:1", [], [], "d"),
    ],
)
def test_only_one_source_of_endpoints_is_used(line: str, endpoints: list[str], peers: list[str], domain: str) -> None:
    """--endpoints and --discovery-srv each take precedence over the peer URLs of --initial-cluster."""
    settings = _proxy(line)
    assert [str(url) for url in settings.endpoints] == endpoints
    assert [str(url) for url in settings.member_peer_urls] == peers
    assert settings.srv_domain == domain


def test_explicit_endpoints_override_srv_records() -> None:
    settings = _proxy("--endpoints=b:1 --discovery-srv=d")
    assert ([str(url) for url in settings.endpoints], settings.srv_domain) == (["http://b:1"], "")


def test_proxy_options_are_converted_to_their_units() -> None:
    settings = _proxy("--proxy-dial-timeout=1500 --namespace=\u00e9/ --dial-keepalive-time=3s")
    assert settings.dial_timeout_seconds == 1.5
    assert settings.namespace == b"\xc3\xa9/"
    assert settings.keepalive_time_seconds == 3.0
    assert settings.advertise_client_urls == ()
