"""Validation of the TLS options."""

from __future__ import annotations

from dualmode.config.checks.registry import Checks, Errors
from dualmode.config.option import BOTH, MEMBER, PROXY, Mode
from dualmode.config.values import Values

CHECKS = Checks()
_checks = CHECKS.of


def _pair(cert: str, key: str, modes: tuple[Mode, ...]) -> None:
    @_checks(cert, key, modes=modes)
    def _(values: Values) -> Errors:
        if bool(values[cert]) != bool(values[key]):
            missing = key if values[cert] else cert
            yield f"--{cert} and --{key} must both be present, --{missing} is missing"


_pair("cert-file", "key-file", BOTH)
_pair("client-cert-file", "client-key-file", MEMBER)
_pair("peer-cert-file", "peer-key-file", MEMBER)
_pair("peer-client-cert-file", "peer-client-key-file", MEMBER)
_pair("discovery-cert", "discovery-key", MEMBER)
_pair("cert", "key", PROXY)


def _certificate_for(urls: str, kind: str, prefix: str, modes: tuple[Mode, ...]) -> None:
    @_checks(urls, f"{prefix}cert-file", f"{prefix}auto-tls", modes=modes)
    def _(values: Values) -> Errors:
        if values[f"{prefix}cert-file"] or values[f"{prefix}auto-tls"]:
            return
        for url in values[urls]:
            if url.is_tls:
                yield (
                    f"TLS key/cert (--{prefix}cert-file, --{prefix}key-file) must be provided "
                    f"for {kind} url {url} with HTTPS scheme"
                )


_certificate_for("listen-client-urls", "client", "", BOTH)
_certificate_for("listen-client-http-urls", "client", "", BOTH)
_certificate_for("listen-metrics-urls", "metrics", "", BOTH)
_certificate_for("listen-peer-urls", "peer", "peer-", MEMBER)


def _names_need_certificates(prefix: str, names: tuple[str, ...], modes: tuple[Mode, ...]) -> None:
    @_checks(*names, f"{prefix}client-cert-auth", f"{prefix}trusted-ca-file", "mode", modes=modes)
    def _(values: Values) -> Errors:
        asks = values[f"{prefix}client-cert-auth"] or values[f"{prefix}trusted-ca-file"]
        # refused separately in TCP mode
        if any(values[name] for name in names) and not asks and values["mode"] != "tcp":
            yield f"allowed names require --{prefix}client-cert-auth; without it, no certificate is checked"


_names_need_certificates("", ("client-cert-allowed-cn", "client-cert-allowed-hostname"), BOTH)
_names_need_certificates("peer-", ("peer-cert-allowed-cn", "peer-cert-allowed-hostname"), MEMBER)


@_checks("tls-min-version", "tls-max-version", modes=BOTH)
def _tls_versions(values: Values) -> Errors:
    lowest, highest = values["tls-min-version"], values["tls-max-version"]
    if highest and lowest > highest:  # the version names sort correctly as strings
        yield f"min version ({lowest}) is greater than max version ({highest})"


@_checks("self-signed-cert-validity", "auto-tls", "peer-auto-tls", modes=BOTH)
def _validity(values: Values) -> Errors:
    if values["self-signed-cert-validity"] < 1 and (values["auto-tls"] or values["peer-auto-tls"]):
        yield "--self-signed-cert-validity must be at least 1 (year)"
