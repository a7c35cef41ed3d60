"""Find the settings that another source hides, and the ETCD_* variables that override a configuration file.

etcd ignores its environment when it is given a file, so container images and systemd units export defaults such as
ETCD_DATA_DIR without effect. dualmode applies them, which can change a deployment when only the binary was replaced.
DUALMODE_* variables cannot be left over from etcd, so they are always taken as intended.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dualmode.config.given import RawValue, Source
from dualmode.config.option import Mode
from dualmode.config.values import Values
from dualmode.runtime.frozen import frozen
from dualmode.urls import Url

_URL_OPTIONS: Final = (
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-peer-urls",
    "listen-metrics-urls",
    "endpoints",
)
_CERTIFICATE_CHECKS: Final = ("client-cert-auth", "peer-client-cert-auth")


@frozen
class OverriddenOption:
    """An option whose value would be different without the ETCD_* variables."""

    option: str
    variable: str
    #: The source of the value that would apply otherwise.
    replaced: Source
    turns_off_tls: bool

    @property
    def notice(self) -> str:
        """The warning to log. It omits the values, which may be secret."""
        replaced = f"the default of {self.option}" if self.replaced.kind == "default" else self.replaced
        return f"{self.variable} overrides {replaced}; etcd would ignore the variable because of --config-file"

    @property
    def remedy(self) -> str:
        """How to resolve an override that is refused."""
        intended = "DUALMODE_" + self.variable.removeprefix("ETCD_")
        return f"Unset {self.variable}, or rename it to {intended} if the override is intended"


def is_etcd_variable(source: Source) -> bool:
    """Return whether a value comes from an ETCD_* variable."""
    return source.kind == "environment" and source.text.startswith("ETCD_")


def hidden_settings(given: Sequence[RawValue]) -> list[str]:
    """Return a warning for each of a user's settings that another source replaces with a different value.

    `given` is in increasing order of precedence. `find_overrides` reports what ETCD_* variables replace in the file.
    """
    effective = {raw.option.name: raw for raw in given}
    notices = []
    for raw in given:
        used = effective[raw.option.name]
        is_override = raw.source.kind == "file" and is_etcd_variable(used.source)
        if raw.source.kind != "packaged" and raw.source != used.source and not is_override and _differ(raw, used):
            notices.append(f"{used.source} overrides {raw.source}")
    return notices


def _differ(raw: RawValue, other: RawValue) -> bool:
    try:
        return bool(raw.option.parse(raw.text) != other.option.parse(other.text))
    except ValueError:
        return True


def find_overrides(values: Values, without_etcd_variables: Values, mode: Mode) -> list[OverriddenOption]:
    """Return the options of `mode` that ETCD_* variables change; none if there is no configuration file."""
    if not values["config-file"]:
        return []
    overrides = []
    for option in values.given_options():
        name, source = option.name, values.source(option.name)
        if name == "config-file" or option.ignored or mode not in option.modes or not is_etcd_variable(source):
            continue
        before, after = without_etcd_variables[name], values[name]
        if before != after:
            turns_off_tls = (
                _drops_tls(before, after) if name in _URL_OPTIONS else name in _CERTIFICATE_CHECKS and before
            )
            overrides.append(OverriddenOption(name, source.text, without_etcd_variables.source(name), turns_off_tls))
    return overrides


def _drops_tls(before: Sequence[Url], after: Sequence[Url]) -> bool:
    """Return whether `after` adds plaintext to URLs that all used TLS, or removes the last URL that did."""
    was_tls, is_tls = [url.is_tls for url in before], [url.is_tls for url in after]
    return any(was_tls) and not all(is_tls) and (all(was_tls) or not any(is_tls))
