"""Invalid values and combinations are reported, with etcd's wording where etcd has one."""

from __future__ import annotations

import pytest

from dualmode.config.check import check
from dualmode.config.flags import parse_flags
from dualmode.config.kinds import DURATION
from dualmode.config.option import Mode
from dualmode.config.options import BY_NAME
from dualmode.config.values import Values


def _values(line: str, command: str = "") -> Values:
    reading = parse_flags(line.split(), BY_NAME)
    assert reading.errors == []
    return Values(command, reading.given)


_UNATTENDED = "--cluster-hosts=a --cluster-size=3 --cluster-allow-insecure-peers"
_CLIENT = "--advertise-client-urls=http://127.0.0.1:1 --listen-client-urls="


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("--log-outputs=default,stderr", 'multi logoutput for "default" is not supported yet'),
        ("--listen-peer-urls=http://example.org:1", "expected IP in URL for binding (http://example.org:1)"),
        ("--listen-peer-urls=http://:1", "expected IP in URL for binding (http://:1)"),
        ("--listen-metrics-urls=http://a:1", "expected IP in URL for binding (http://a:1)"),
        ("--listen-client-http-urls=http://a:1", "expected IP in URL for binding (http://a:1)"),
        (f"{_CLIENT}http://a:1", "expected IP in URL for binding (http://a:1)"),
        (f"{_CLIENT},", "--listen-client-urls must name at least one URL"),
        (
            "--listen-client-urls=http://127.0.0.1:1",
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            "--initial-advertise-peer-urls=http://:1",
            '--initial-advertise-peer-urls "http://:1" must be "host:port" (unexpected empty host (http://:1))',
        ),
        (
            "--advertise-client-urls=http://:1",
            '--advertise-client-urls "http://:1" must be "host:port" (unexpected empty host (http://:1))',
        ),
        ("--initial-advertise-peer-urls=''", "--initial-advertise-peer-urls must name at least one URL"),
        ("--name=", "--name must not be empty"),
        ("--name=a=b", "--name must not be empty or contain '=' or ','"),
        (
            "--discovery=http://d/t --initial-cluster=default=http://localhost:2380",
            "multiple discovery or bootstrap flags are set",
        ),
        ("--discovery-srv=a --discovery-endpoints=b:1 --discovery-token=t", "multiple discovery or bootstrap flags"),
        ("--discovery-endpoints=b:1", "both --discovery-endpoints and --discovery-token must be set"),
        ("--discovery-token=t", "both --discovery-endpoints and --discovery-token must be set"),
        ("--initial-cluster=a=http://h:1,b=http://h:1", "--initial-cluster assigns http://h:1 to both a and b"),
        ("--cluster-hosts=a --cluster-allow-insecure-peers", "--cluster-hosts requires --cluster-size"),
        ("--cluster-size=3", "--cluster-size requires --cluster-hosts"),
        ("--restore-from=/backups", "--restore-from requires --cluster-hosts"),
        ("--cluster-forbid-empty", "--cluster-forbid-empty requires --cluster-hosts"),
        ("--restore-identity=key", "--restore-identity requires --restore-from"),
        ("--cluster-hosts=a --cluster-size=3", "lets any host that reaches the peer port join the cluster"),
        (f"{_UNATTENDED} --initial-cluster=default=http://a:1", "remove --initial-cluster"),
        (f"{_UNATTENDED} --initial-cluster-state=existing", "remove --initial-cluster-state"),
        (f"{_UNATTENDED} --initial-advertise-peer-urls=unix://a:1", "requires a host and a port"),
        ("--heartbeat-interval=0", "--heartbeat-interval must be >0 (set to 0ms)"),
        ("--election-timeout=0", "--election-timeout must be >0 (set to 0ms)"),
        (
            "--heartbeat-interval=201",
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[201ms]",
        ),
        ("--election-timeout=50001", "--election-timeout[50001ms] is too long, and should be set less than 50000ms"),
        ("--cert-file=a", "--cert-file and --key-file must both be present, --key-file is missing"),
        ("--key-file=a", "--cert-file and --key-file must both be present, --cert-file is missing"),
        ("--client-cert-file=a", "--client-key-file is missing"),
        ("--peer-key-file=a", "--peer-cert-file is missing"),
        ("--peer-client-cert-file=a", "--peer-client-key-file is missing"),
        ("--discovery-cert=a", "--discovery-key is missing"),
        (
            f"{_CLIENT}https://127.0.0.1:1",
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS",
        ),
        ("--listen-client-http-urls=https://127.0.0.1:1", "must be provided for client url https://127.0.0.1:1"),
        ("--listen-metrics-urls=https://127.0.0.1:1", "must be provided for metrics url https://127.0.0.1:1"),
        (
            "--listen-peer-urls=unixs:///a",
            "TLS key/cert (--peer-cert-file, --peer-key-file) must be provided for peer url unixs:///a",
        ),
        (
            "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            f"{_CLIENT}http://127.0.0.1:2380",
            "--listen-client-urls http://127.0.0.1:2380 and --listen-peer-urls http://localhost:2380 use the same",
        ),
        (
            f"{_CLIENT}http://127.0.0.1:1,http://0.0.0.0:1",
            "--listen-client-urls http://0.0.0.0:1 and --listen-client-urls http://127.0.0.1:1 use the same port",
        ),
        ("--listen-metrics-urls=http://[::]:2379", "and --listen-metrics-urls http://[::]:2379 use the same port"),
        ("--listen-metrics-urls=unix:///a --listen-peer-urls=unix:///a", "use the same port"),
        ("--client-cert-allowed-cn=a", "set --trusted-ca-file to the CA"),
        ("--peer-cert-allowed-hostname=a", "set --peer-trusted-ca-file to the CA"),
        ("--peer-client-cert-auth --peer-auto-tls --listen-peer-urls=https://[::1]:1", "set --peer-trusted-ca-file to"),
        (f"{_UNATTENDED} --peer-client-cert-auth --listen-peer-urls=http://0.0.0.0:2", "set --peer-trusted-ca-file to"),
        (
            "--peer-client-cert-auth --peer-trusted-ca-file=a --listen-peer-urls=http://0.0.0.0:2380",
            "any caller of http://0.0.0.0:2380 has full access",
        ),
        ("--peer-crl-file=a", "or remove --peer-crl-file"),
        ("--client-crl-file=a", "or remove --client-crl-file"),
        (
            "--auto-tls --listen-client-urls=https://[::1]:1 --advertise-client-urls=https://a:1 --client-cert-auth",
            "set --trusted-ca-file to the CA",
        ),
        (
            "--auto-tls --listen-metrics-urls=https://[::1]:1 --client-cert-auth --trusted-ca-file=a",
            "advertise that scheme, or remove --client-cert-auth",
        ),
        ("--client-cert-auth --trusted-ca-file=a", "use --listen-client-urls https://localhost:2379 and"),
        (f"--trusted-ca-file=a {_CLIENT}http://0.0.0.0:1", "and advertise that scheme, or remove --trusted-ca-file"),
        ("--trusted-ca-file=a --listen-client-http-urls=http://10.0.0.1:1", "or remove --trusted-ca-file"),
        ("--auto-tls --self-signed-cert-validity=0", "--self-signed-cert-validity must be at least 1 (year)"),
        ("--max-txn-ops=0", "--max-txn-ops must be at least 1"),
        ("--max-learners=0 --replace-lost-member", "--max-learners must be at least 1"),
        ("--max-request-bytes=0", "--max-request-bytes must be at least 1"),
        ("--unlimited-clients=backup,10.0.0.300", '"10.0.0.300" is not a valid IP address or network'),
        ("--unlimited-clients=10.1.0.0/33", '"10.1.0.0/33" is not a valid IP address or network'),
        ("--corrupt-check-time=-1s", "--corrupt-check-time must not be negative"),
        ("--grpc-keepalive-timeout=-1s", "--grpc-keepalive-timeout must not be negative"),
        ("--auto-compaction-retention=x", 'error parsing CompactionRetention: invalid duration "x"'),
        ("--auto-compaction-retention=-1h", 'error parsing CompactionRetention: "-1h" is negative'),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=5m",
            'error parsing CompactionRetention: "5m" is not a number of revisions',
        ),
        ("--auth-token=paper", 'unknown token type "paper", it must be simple or jwt'),
        ("--auth-token=jwt", "jwt requires sign-method=... and pub-key=... or priv-key=..."),
        ("--auth-token=jwt,sign-method=RS256", "jwt requires sign-method"),
        ("--feature-gates=Nonsense=true", "unrecognized feature gate: Nonsense"),
        ("--feature-gates=LeaseCheckpoint", "missing bool value for feature gate: LeaseCheckpoint"),
        ("--feature-gates=LeaseCheckpoint=maybe", "invalid value of LeaseCheckpoint"),
        (
            "--experimental-enable-lease-checkpoint-persist",
            "setting experimental-enable-lease-checkpoint-persist requires experimental-enable-lease-checkpoint",
        ),
    ],
)
def test_invalid_member_options_are_reported(line: str, expected: str) -> None:
    errors = check(_values(line), Mode.MEMBER)
    assert len(errors) == 1
    assert expected in errors[0]
    # The source comes first, and is the flag that was given.
    assert any(errors[0].startswith(flag.partition("=")[0]) for flag in line.split())


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("--endpoints=", "--endpoints must name at least one member"),
        ("--endpoints=127.0.0.1:23790", "endpoint http://127.0.0.1:23790 is this proxy's own listen address"),
        ("--client-cert-allowed-cn=a", "set --trusted-ca-file to the CA"),
        ("--client-cert-auth --trusted-ca-file=a", "without TLS, no client is asked for a certificate"),
        ("--proxy-user=somebody", "--proxy-user must be NAME:PASSWORD"),
        ("--cert=a", "--cert and --key must both be present, --key is missing"),
        ("--resolver-prefix=p --advertise-client-urls=http://a:1", "invalid resolver-ttl 0"),
        ("--resolver-ttl=5", 'invalid resolver-prefix ""'),
        ("--resolver-prefix=p --resolver-ttl=5", 'invalid advertise-client-url ""'),
        ("--advertise-client-url=http://:1", "invalid advertise-client-url: URL must name a host: http://:1"),
        ("--dial-keepalive-time=-1s", "--dial-keepalive-time must not be negative"),
        ("--listen-client-urls=https://127.0.0.1:1", "must be provided for client url https://127.0.0.1:1"),
    ],
)
def test_invalid_proxy_options_are_reported(line: str, expected: str) -> None:
    errors = check(_values(line, "proxy"), Mode.PROXY)
    assert len(errors) == 1
    assert expected in errors[0]


@pytest.mark.parametrize(
    "line",
    [
        "",
        f"{_CLIENT}http://localhost:1,http://[::1]:2,unix:///a",
        f"{_CLIENT}https://0.0.0.0:1 --auto-tls",
        f"{_CLIENT}https://0.0.0.0:1 --cert-file=a --key-file=b",
        "--listen-peer-urls=",
        "--heartbeat-interval=200",
        "--election-timeout=50000",
        "--tls-min-version=TLS1.3 --tls-max-version=TLS1.3",
        "--auto-compaction-retention=1h30m",
        "--auto-compaction-mode=revision --auto-compaction-retention=1000",
        "--auth-token=jwt,pub-key=a,priv-key=b,sign-method=RS256,ttl=10m",
        "--enable-lease-checkpoint --enable-lease-checkpoint-persist",
        "--feature-gates=LeaseCheckpoint=true,AllBeta=false",
        "--quota-backend-bytes=-1",
        "--max-requests-per-second=5 --unlimited-clients=backup,10.0.0.7,10.1.0.0/16,fd00::/8",
        "--self-signed-cert-validity=0",
        "--snapshot-count=0 --auth-token-ttl=0 --compaction-batch-limit=0 --max-concurrent-streams=0 --bcrypt-cost=3",
        f"{_CLIENT}http://127.0.0.1:1 --listen-client-http-urls=http://127.0.0.1:1",
        f"{_CLIENT}http://127.0.0.1:0,http://0.0.0.0:0 --listen-metrics-urls=http://127.0.0.1:0",
        f"{_CLIENT}http://127.0.0.2:1,http://127.0.0.1:1,http://[::1]:1 --listen-metrics-urls=http://127.0.0.3:1",
    ],
)
def test_valid_member_options_are_accepted(line: str) -> None:
    assert check(_values(line), Mode.MEMBER) == []


def test_member_only_checks_do_not_apply_to_a_proxy() -> None:
    line = "--listen-client-urls=http://127.0.0.1:1 --heartbeat-interval=0 --bcrypt-cost=99 --cert-file=a --key-file=b"
    assert check(_values(line, "proxy"), Mode.PROXY) == []


def test_an_unparsable_value_causes_no_further_errors_in_cross_option_checks() -> None:
    """An election timeout of 1 ms would be too short for the default heartbeat, but that comparison is skipped."""
    values = _values("--heartbeat-interval=x --election-timeout=1")
    assert len(values.errors) == 1
    assert check(values, Mode.MEMBER) == []


def test_each_error_of_an_option_is_reported() -> None:
    """Listen URLs need IP addresses, so each of the two host names is an error."""
    assert len(check(_values("--listen-peer-urls=http://a:1,http://b:1"), Mode.MEMBER)) == 2


@pytest.mark.parametrize(
    "option", [one for one in BY_NAME.values() if one.kind is DURATION and not one.ignored], ids=lambda one: one.name
)
def test_every_duration_that_has_an_effect_must_not_be_negative(option) -> None:
    for mode in option.modes:
        errors = check(_values(f"--{option.name}=-1s"), mode)
        assert f"--{option.name}: --{option.name} must not be negative" in errors


@pytest.mark.parametrize(
    ("command", "line"),
    [
        ("member", "--trusted-ca-file=a"),
        ("member", f"--trusted-ca-file=a {_CLIENT}http://[::1]:1,unix:///a"),
        ("proxy", "--trusted-ca-file=a"),
        ("member", "--peer-client-cert-auth"),
        ("member", "--peer-client-cert-auth --listen-peer-urls=unix:///a"),
    ],
)
def test_a_check_of_certificates_may_lack_its_effect_on_a_local_port(command: str, line: str) -> None:
    assert check(_values(line, command), Mode(command)) == []
