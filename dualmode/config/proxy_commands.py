"""The rules that make etcd's proxy command lines mean the same here.

`etcd grpc-proxy start` and `etcd gateway start` parse their options differently from an etcd member: addresses need no
scheme, list flags may be repeated, and environment variables are not read.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from dualmode.config.given import RawValue, ReadResult
from dualmode.config.option import MEMBER, Mode
from dualmode.config.options import BY_NAME
from dualmode.config.values import Values
from dualmode.config.wrapping import unwrap

#: etcd's proxy commands, with the flags that each implies for `dualmode proxy`.
ETCD_COMMANDS: Final[dict[str, tuple[str, ...]]] = {"grpc-proxy": (), "gateway": ("--mode=tcp",)}

#: The lists whose values add up if those commands repeat the flag.
REPEATABLE: Final = ("endpoints", "cipher-suites")
#: Options that a proxy also accepts, but whose presence shows that an environment was written for a member.
_MEMBER_IDENTITY: Final = ("name", "data-dir", "advertise-client-urls")
#: Options that a member accepts but an etcd member does not, so that their ETCD_* variables are meant for the proxy.
_PROXY_ONLY_IN_ETCD: Final = ("permit-without-stream",)
_UPSTREAM_TLS: Final = ("cacert", "cert", "key", "insecure-skip-tls-verify")


def without_start(arguments: Sequence[str]) -> list[str] | None:
    """Return `arguments` without the subcommand `start`, or None if it is not the first word other than a flag."""
    is_value = False
    for index, word in enumerate(arguments):
        if not is_value and not word.startswith("-"):
            return [*arguments[:index], *arguments[index + 1 :]] if word == "start" else None
        option = None if is_value else BY_NAME.get(word.lstrip("-"))
        is_value = option is not None and not option.kind.is_bool
    return None


def without_member_variables(environment: ReadResult) -> ReadResult:
    """Drop the member options from an environment that was written for a member.

    etcd's proxy commands read no variables, so they are often run with the environment of the member next to them.
    DUALMODE_* variables and proxy-only options still apply.
    """
    shared = [
        raw
        for raw in environment.given
        if raw.source.text.startswith("ETCD_")
        and Mode.MEMBER in raw.option.modes
        and raw.option.name not in _PROXY_ONLY_IN_ETCD
    ]
    if not any(raw.option.modes == MEMBER or raw.option.name in _MEMBER_IDENTITY for raw in shared):
        return environment
    names = ", ".join(raw.source.text for raw in shared)
    notice = f"ignoring {names}: these variables configure a member; use flags or DUALMODE_* variables for this proxy"
    kept = [raw for raw in environment.given if raw not in shared]
    return ReadResult(kept, environment.errors, [*environment.notices, notice])


def addresses_with_scheme(values: Values) -> list[RawValue]:
    """Return overrides that turn bare `host:port` addresses into URLs, using https where certificates are given."""
    has_listener_tls = bool(values["cert-file"] or values["auto-tls"])
    completed = _completed(values, "listen-client-urls", lambda text: _listen_url(text, has_listener_tls))
    if values["mode"] != "tcp" and any(values[name] for name in _UPSTREAM_TLS):
        completed += _completed(values, "endpoints", lambda text: f"https://{text}")
    return completed


def _completed(values: Values, name: str, complete: Callable[[str], str]) -> list[RawValue]:
    if not values.are_valid(name):
        return []
    text = unwrap(values.as_given(name))
    if not values.is_given(name) and values.is_etcd_command:
        text = ",".join(url.address for url in values[name])  # etcd's defaults have no scheme either
    parts = [part.strip() for part in text.split(",") if part.strip()]
    bare = [part for part in parts if "://" not in part]
    # In a list of listeners that names any scheme, a bare address has always meant http.
    if not bare or (name == "listen-client-urls" and bare != parts):
        return []
    return [
        RawValue(
            BY_NAME[name], ",".join(complete(part) if part in bare else part for part in parts), values.source(name)
        )
    ]


def _listen_url(address: str, is_tls: bool) -> str:
    if address.startswith(":"):
        import socket  # rarely needed, and `--help` must start quickly

        address = ("[::]" if socket.has_dualstack_ipv6() else "0.0.0.0") + address  # noqa: S104 - as in Go
    return f"{'https' if is_tls else 'http'}://{address}"
