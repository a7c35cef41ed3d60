"""The defaults that an image or a unit gives to a member, in variables such as DUALMODE_DEFAULT_DATA_DIR.

They rank below flags, other variables and the configuration file, so they never hide what a user has set.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from dualmode.config.given import RawValue, Source
from dualmode.config.options import BY_NAME
from dualmode.config.values import Values

#: The option of each variable.
VARIABLES: Final = {
    "DUALMODE_DEFAULT_CONFIG_FILE": "config-file",
    "DUALMODE_DEFAULT_DATA_DIR": "data-dir",
    "DUALMODE_DEFAULT_LISTEN_CLIENT_URLS": "listen-client-urls",
    "DUALMODE_DEFAULT_ADVERTISE_CLIENT_URLS": "advertise-client-urls",
}
_CLIENT_TLS: Final = ("cert-file", "auto-tls", "client-cert-auth", "trusted-ca-file")


def read_defaults(environ: Mapping[str, str]) -> dict[str, RawValue]:
    """Return the packaged defaults in `environ`, by the name of their option."""
    return {
        name: RawValue(BY_NAME[name], environ[variable], Source("packaged", variable))
        for variable, name in VARIABLES.items()
        if environ.get(variable)
    }


def default_urls(defaults: Mapping[str, RawValue], configured: Values) -> list[RawValue]:
    """Return the client URLs among `defaults`, with https if the user has `configured` TLS for clients."""
    if configured.is_given("listen-client-urls"):
        is_tls = all(url.is_tls for url in configured["listen-client-urls"])
    else:
        is_tls = any(configured[name] for name in _CLIENT_TLS)
    urls = [raw for name, raw in defaults.items() if name.endswith("-urls")]
    return [replace(raw, text=raw.text.replace("http://", "https://")) if is_tls else raw for raw in urls]
