"""Client arguments derived from etcdctl's environment variables."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from dualmode.client.core.endpoints import endpoint_url
from dualmode.config.durations import SECOND, parse_duration

_FILES: Final = {"ETCDCTL_CACERT": "ca_file", "ETCDCTL_CERT": "cert_file", "ETCDCTL_KEY": "key_file"}
_TRUE: Final = frozenset({"1", "t", "T", "true", "TRUE", "True"})


def options_of(environment: Mapping[str, str], arguments: Mapping[str, Any]) -> tuple[tuple[str, ...], dict[str, Any]]:
    """Return a client's endpoints and keyword arguments, where `arguments` override the variables.

    Raises ValueError for a variable that the client cannot honour.
    """
    given = {name: value for name, value in environment.items() if name.startswith("ETCDCTL_") and value}
    if "ETCDCTL_DISCOVERY_SRV" in given:
        raise ValueError("ETCDCTL_DISCOVERY_SRV is not supported by this client; set ETCDCTL_ENDPOINTS instead")
    options: dict[str, Any] = {argument: given[name] for name, argument in _FILES.items() if name in given}
    password = given.get("ETCDCTL_PASSWORD", "")
    if "user" in arguments:
        options["password"] = password if arguments["user"] else ""
    elif "ETCDCTL_USER" in given:  # as in etcdctl, a colon belongs to the name if the password is separate
        name, _, inline_password = (
            (given["ETCDCTL_USER"], "", password) if password else given["ETCDCTL_USER"].partition(":")
        )
        options |= {"user": name, "password": inline_password}
    if "ETCDCTL_INSECURE_SKIP_TLS_VERIFY" in given:
        options["insecure"] = given["ETCDCTL_INSECURE_SKIP_TLS_VERIFY"] in _TRUE
    if "ETCDCTL_COMMAND_TIMEOUT" in given:
        options["timeout"] = parse_duration(given["ETCDCTL_COMMAND_TIMEOUT"]) / SECOND
    is_plain = given.get("ETCDCTL_INSECURE_TRANSPORT", "true") in _TRUE
    options |= arguments
    files = [options.get(name, "") for name in _FILES.values()]
    named = [one.strip() for one in given.get("ETCDCTL_ENDPOINTS", "" if is_plain else "localhost:2379").split(",")]
    return tuple(endpoint_url(one, files, is_plain) for one in named if one), options
