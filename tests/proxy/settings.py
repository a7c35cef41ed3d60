"""Proxy settings from command-line flags."""

from __future__ import annotations

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.settings import ProxySettings


def proxy_settings(*flags: str) -> ProxySettings:
    """Return the settings of a proxy that is started with `flags`."""
    settings = load(Mode.PROXY, list(flags), {}).settings(Mode.PROXY)
    assert isinstance(settings, ProxySettings)
    return settings
