"""Client arguments from etcdctl's environment variables."""

from __future__ import annotations

import pytest

from dualmode.client.core.endpoints import options_of


@pytest.mark.parametrize(
    ("variables", "arguments", "endpoints", "options"),
    [
        ({}, {}, (), {}),
        ({"ENDPOINTS": "a:1,https://b:2"}, {}, ("http://a:1", "https://b:2"), {}),
        ({"ENDPOINTS": "a:1", "CACERT": "ca.pem"}, {}, ("https://a:1",), {"ca_file": "ca.pem"}),
        ({"ENDPOINTS": "a:1", "INSECURE_TRANSPORT": "false"}, {}, ("https://a:1",), {}),
        ({"INSECURE_TRANSPORT": "false"}, {}, ("https://localhost:2379",), {}),
        ({"USER": "root:pw"}, {}, (), {"user": "root", "password": "pw"}),
        ({"USER": "a:b", "PASSWORD": "pw"}, {}, (), {"user": "a:b", "password": "pw"}),
        ({"PASSWORD": "pw"}, {"user": "root"}, (), {"user": "root", "password": "pw"}),
        ({"USER": "root:pw"}, {"user": "bob"}, (), {"user": "bob", "password": ""}),
        ({"PASSWORD": "pw"}, {"user": "bob", "password": "own"}, (), {"user": "bob", "password": "own"}),
        ({"COMMAND_TIMEOUT": "7s"}, {"timeout": 3}, (), {"timeout": 3}),
    ],
)
def test_etcdctl_variables_become_client_arguments_unless_overridden(
    variables: dict[str, str], arguments: dict[str, object], endpoints: tuple[str, ...], options: dict[str, object]
) -> None:
    environment = {f"ETCDCTL_{name}": value for name, value in variables.items()}
    assert options_of(environment, arguments) == (endpoints, options)
