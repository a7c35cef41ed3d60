"""The options that --mode tcp accepts, refuses, or ignores with a warning."""

from __future__ import annotations

import pytest

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.settings import ProxySettings
from dualmode.errors import ConfigError


def tcp_mode_errors(*flags: str, command: str = "proxy", environ: dict[str, str] | None = None) -> list[str]:
    """Return the configuration errors of a proxy in TCP mode with these flags."""
    try:
        load(command, ["--mode=tcp", *flags], environ or {}).settings(Mode.PROXY)
    except ConfigError as error:
        return error.faults
    return []


@pytest.mark.parametrize(
    ("flag", "expected"),
    [
        (
            "--proxy=readonly",
            "--proxy readonly cannot be used with --mode tcp: the gateway cannot tell writes from reads",
        ),
        ("--namespace=/a/", "--namespace cannot be used with --mode tcp: the gateway does not inspect requests"),
        ("--host-whitelist=example.org", "--host-whitelist cannot be used with --mode tcp"),
        ("--cors=http://a", "--cors cannot be used with --mode tcp"),
        ("--auto-tls", "--auto-tls cannot be used with --mode tcp: the gateway does not terminate TLS"),
        ("--client-cert-auth", "--client-cert-auth cannot be used with --mode tcp"),
        ("--client-crl-file=f", "--client-crl-file cannot be used with --mode tcp"),
        ("--client-cert-allowed-cn=a", "--client-cert-allowed-cn cannot be used with --mode tcp"),
        ("--client-cert-allowed-hostname=a", "--client-cert-allowed-hostname cannot be used with --mode tcp"),
        ("--listen-client-http-urls=http://127.0.0.1:1", "--listen-client-http-urls cannot be used with --mode tcp"),
        ("--initial-cluster=a=http://b:1", "--mode tcp needs --endpoints or --discovery-srv"),
        ("--retry-delay=0", "--retry-delay must be greater than 0"),
        ("--retry-delay=-1s", "--retry-delay must not be negative"),
    ],
)
def test_unenforceable_options_are_refused(flag: str, expected: str) -> None:
    """A TCP proxy only relays bytes, so it refuses options that need to read requests or terminate TLS.

    The last rows are a missing endpoint source and invalid retry delays.
    """
    (error,) = tcp_mode_errors(flag)
    assert expected in error


def test_tls_options_are_refused() -> None:
    errors = tcp_mode_errors("--listen-client-urls=https://127.0.0.1:1", "--cert-file=a", "--key-file=b")
    assert len(errors) == 3  # one for each flag
    assert "which does not terminate TLS: write http://127.0.0.1:1" in errors[-1]


def test_an_unenforceable_option_in_the_environment_is_refused() -> None:
    assert len(tcp_mode_errors(environ={"ETCD_CLIENT_CERT_AUTH": "true"})) == 1


@pytest.mark.parametrize(
    "flag",
    [
        "--proxy=on",
        "--cors=*",
        "--host-whitelist=*",
        "--listen-addr=127.0.0.1:23790",
        "--listen-client-urls=unix:///run/gateway",
        "--endpoints=https://a:1,b:2",
        "--discovery-srv=example.org",
        "--retry-delay=1s",
        "--proxy-dial-timeout=100",
        "--listen-metrics-urls=http://127.0.0.1:1",
    ],
)
def test_supported_options_are_accepted_without_notices(flag: str) -> None:
    loaded = load("proxy", ["--mode=tcp", flag], {})
    settings = loaded.settings(Mode.PROXY)
    assert isinstance(settings, ProxySettings)
    assert settings.relays_bytes
    assert loaded.notices_for(Mode.PROXY) == []


def test_tcp_mode_with_proxy_on_requires_explicit_endpoints() -> None:
    (error,) = tcp_mode_errors("--proxy=on", command="")
    assert "--mode tcp needs --endpoints or --discovery-srv" in error
    assert tcp_mode_errors("--proxy=on", "--endpoints=a:1", command="") == []


@pytest.mark.parametrize(
    ("flags", "notices"),
    [
        (["--mode=tcp", "--share-watches=false"], ["--share-watches has no effect with --mode tcp"]),
        (["--mode=tcp", "--cacert=f", "--trusted-ca-file=f"],
         ["--trusted-ca-file has no effect with --mode tcp", "--cacert has no effect with --mode tcp"]),
        (["--retry-delay=1s"], ["--retry-delay has no effect with --mode http"]),
        ([], []),
    ],
)  # fmt: skip
def test_options_without_effect_in_the_selected_mode_produce_notices(flags: list[str], notices: list[str]) -> None:
    assert load("proxy", flags, {}).notices_for(Mode.PROXY) == notices


def test_a_gateway_listen_address_needs_no_scheme() -> None:
    settings = load("proxy", ["--listen-addr=127.0.0.1:1"], {}).settings(Mode.PROXY)
    assert [str(url) for url in settings.serving.client_urls] == ["http://127.0.0.1:1"]
