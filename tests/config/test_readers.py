"""Every option has an effect in each mode that accepts it, or is documented as ignored."""

from __future__ import annotations

import pytest

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.options import OPTIONS
from dualmode.config.resolve import member_settings, proxy_settings
from tests.config.readers import fields_of, fields_read, recorded

#: Code that every mode runs.
SHARED = ("serving.py", "start.py", "lifecycle.py", "datadir.py", "log.py", "throttling", "rpc/http_access.py")

#: Options that are handled before the settings are built.
READ_BEFORE = {"config-file", "help", "version", "proxy"}

#: (class, field) of the shared settings that a proxy does not use.
UNREAD_BY_PROXIES = {
    ("TlsSettings", "client_cert_file"): "calls to members use --cert",
    ("TlsSettings", "client_key_file"): "calls to members use --key",
}


@pytest.mark.parametrize("mode", Mode)
def test_every_accepted_option_is_used_to_build_the_settings(mode: Mode) -> None:
    """`recorded` collects the names of the options that are read. `READ_BEFORE` are those handled earlier."""
    values, names = recorded(load(mode, [], {}).values)
    (member_settings if mode is Mode.MEMBER else proxy_settings)(values)
    accepted = {option.name for option in OPTIONS if mode in option.modes and not option.ignored}
    assert accepted - names - READ_BEFORE == set()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mode", "settings", "unread"),
    [(Mode.MEMBER, "MemberSettings", set()), (Mode.PROXY, "ProxySettings", UNREAD_BY_PROXIES.keys())],
)
def test_every_settings_field_is_read_by_the_code_of_its_mode(
    mode: Mode, settings: str, unread: set[tuple[str, str]]
) -> None:
    """Scans the source for attribute reads, to find options that are accepted but have no effect."""
    assert set(fields_of(settings)) - fields_read(mode, *SHARED) == unread
