"""Bytes that are not UTF-8 are refused only where they would have to be sent as text."""

import pytest

from dualmode.config.kinds import TEXT
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.options import OPTIONS
from dualmode.errors import ConfigError

LATIN_1 = b"Zo\xeb".decode("utf-8", "surrogateescape")
DISCOVERY = "--discovery-endpoints=localhost:1 --discovery-token=t"


def settings_of(mode, line):
    return load(mode, line.format(LATIN_1).split(), {}).settings(Mode(mode))


@pytest.mark.parametrize("mode", list(Mode))
def test_an_option_without_effect_may_have_any_bytes(mode):
    for option in OPTIONS:
        if option.kind is TEXT and (option.ignored or mode not in option.modes) and option.name != "config":
            settings_of(mode, f"--{option.name}={{0}}")


@pytest.mark.parametrize(
    ("mode", "line"),
    [
        ("proxy", "--name={0}"),
        ("proxy", "--tls-server-name={0}"),
        ("member", "--initial-cluster=default=http://localhost:2380,{0}=http://localhost:1"),
        ("member", "--discovery-srv-name={0} --discovery-user={0} --discovery-password={0}"),
        ("member", '--log-rotation-config-json={{"comment":"{0}"}}'),
    ],
)
def test_text_that_is_not_sent_may_have_any_bytes(mode, line):
    settings_of(mode, line)


@pytest.mark.parametrize(
    ("mode", "line"),
    [
        ("member", "--name={0}"),
        ("member", "--initial-cluster-token={0}"),
        ("member", DISCOVERY + "{0}"),
        ("member", DISCOVERY + " --discovery-user={0} --discovery-password=p"),
        ("member", DISCOVERY + " --discovery-user=u --discovery-password={0}"),
        ("proxy", "--discovery=http://localhost:1/{0}"),
        ("proxy", "--proxy-user=u:{0}"),
        ("proxy", "--endpoints=https://localhost:1 --tls-server-name={0}"),
        ("proxy", "--resolver-prefix={0} --resolver-ttl=5 --advertise-client-url=localhost:1"),
    ],
)
def test_text_that_is_sent_must_be_utf_8(mode, line):
    with pytest.raises(ConfigError, match="write it in UTF-8"):
        settings_of(mode, line)
