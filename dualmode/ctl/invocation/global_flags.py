"""The global flags of `ctl` and their `ETCDCTL_*` environment variables. A flag overrides its variable.

etcdctl 3.6 inserted new columns between the old ones. To keep scripts working, -w simple follows 3.5, while -w table
and -w fields follow 3.7, and -w json includes every field. With --print-as 3.7, `snapshot status` counts live keys
rather than all records. --hex also applies to IDs, except with 3.5. Table borders are always ASCII.

Once all endpoints have been tried for --dial-timeout, each further attempt gets at least 5 s.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from dualmode.config.redaction import reason_for
from dualmode.config.wrapping import unwrap
from dualmode.ctl.command_line.flags import Flag, UsageError, boolean, duration, number, text
from dualmode.ctl.errors import CommandError, Exit

FORMS: Final = ("fields", "json", "protobuf", "simple", "table")
#: The etcdctl releases whose output can be reproduced.
RELEASES: Final = ("3.5", "3.7")
#: Replaces a zero or negative timeout, so that the call misses its deadline as it does in etcdctl.
MIN_TIMEOUT_SECONDS: Final = 1e-6


class GlobalOptions:
    """The values of the global flags: how to reach the cluster and how to print responses."""

    endpoints: str = "127.0.0.1:2379"
    write_out: str = "simple"
    print_as: str = ""
    hex: bool = False
    debug: bool = False
    dial_timeout: float = 2.0
    command_timeout: float = 5.0
    keepalive_time: float = 2.0
    keepalive_timeout: float = 6.0
    max_request_bytes: int = 0
    max_recv_bytes: int = 0
    insecure_transport: bool = True
    insecure_discovery: bool = True
    insecure_skip_tls_verify: bool = False
    cert: str = ""
    key: str = ""
    cacert: str = ""
    user: str = ""
    password: str = ""
    auth_jwt_token: str = ""
    discovery_srv: str = ""
    discovery_srv_name: str = ""

    def __init__(self, given: Mapping[str, Any]) -> None:
        vars(self).update(given)

    @property
    def form(self) -> str:
        """The output format. Raises CommandError if it is not supported."""
        if self.write_out not in FORMS:
            raise CommandError("unsupported output format", Exit.BAD_FEATURE)
        return self.write_out

    @property
    def prints_as_3_7(self) -> bool:
        """Whether to print the columns and fields added after etcdctl 3.5.

        The simple format omits them by default, because existing scripts select its columns by position.
        """
        if self.print_as not in ("", *RELEASES):
            raise CommandError(f"--print-as must be {' or '.join(RELEASES)}", Exit.BAD_FEATURE)
        return self.print_as != "3.5" if self.print_as else self.write_out != "simple"

    def with_changes(self, **changes: Any) -> GlobalOptions:
        """Return a copy with the given options changed."""
        return GlobalOptions(vars(self) | changes)


_HELP: Final = {
    "endpoints": "Comma-separated client URLs or host:port addresses of the members.",
    "write_out": "Output format.",
    "print_as": "etcdctl release whose output to reproduce. By default, 3.5 for the simple format and 3.7 for others.",
    "hex": "Print keys and values as hexadecimal escapes such as \\x61, and IDs in hexadecimal.",
    "debug": "Print the endpoints in use to standard error.",
    "dial_timeout": "Time to wait for a connection before trying the next endpoint, within --command-timeout.",
    "command_timeout": "Timeout for each request, including connecting.",
    "keepalive_time": "Ignored: connections are monitored automatically.",
    "keepalive_timeout": "Ignored: connections are monitored automatically.",
    "max_request_bytes": "Ignored: the server enforces its own limit.",
    "max_recv_bytes": "Ignored: the size of responses is not limited.",
    "insecure_transport": "Use plain HTTP for endpoints without a scheme, unless TLS files are given.",
    "insecure_discovery": "Also accept SRV records for plain HTTP endpoints.",
    "insecure_skip_tls_verify": "Do not verify the server's certificate. For testing only.",
    "cert": "Path to the client certificate.",
    "key": "Path to the private key for --cert.",
    "cacert": "Path to the CA bundle that verifies the server's certificate.",
    "user": "User to authenticate as: NAME:PASSWORD, or NAME to be prompted for the password.",
    "password": "The password of --user.",
    "auth_jwt_token": "JWT to authenticate with, instead of --user.",
    "discovery_srv": "DNS domain whose SRV records list the endpoints.",
    "discovery_srv_name": "Suffix of the SRV service name queried by --discovery-srv.",
}
_FLAG_OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "endpoints": {"is_list": True},
    "write_out": {"short": "w", "choices": FORMS},
    "print_as": {"choices": RELEASES},
    "cert": {"role": "input"},
    "key": {"role": "input"},
    "cacert": {"role": "input"},
    "discovery_srv": {"short": "d"},
}


def _flag(variable: str, help_text: str) -> Flag:
    name, default = variable.replace("_", "-"), getattr(GlobalOptions, variable)
    if isinstance(default, bool):
        return boolean(name, help_text, default=default)
    if isinstance(default, str):
        return text(name, help_text, default, **_FLAG_OPTIONS.get(variable, {}))
    return (number if isinstance(default, int) else duration)(name, help_text, default)


GLOBAL_FLAGS: Final = tuple(_flag(*entry) for entry in _HELP.items())
#: The flags that are accepted only because etcdctl has them.
IGNORED_FLAGS: Final = ("keepalive-time", "keepalive-timeout", "max-request-bytes", "max-recv-bytes")
#: The flags that format the result of a call.
OUTPUT_FLAGS: Final = ("write-out", "print-as", "hex")


def options_of(given: Mapping[str, Any], environ: Mapping[str, str]) -> GlobalOptions:
    """Merge the given flags with their environment variables. Raises UsageError or CommandError if one is invalid."""
    if (version := environ.get("ETCDCTL_API", "")) not in ("", "3"):
        raise CommandError(f"unsupported API version: {version} (set ETCDCTL_API to 3)")
    values = {}
    for flag in GLOBAL_FLAGS:
        if flag.variable in given:
            value = given[flag.variable]
            values[flag.variable] = _unquoted(flag, value) if isinstance(value, str) else value
        elif variable_text := environ.get(f"ETCDCTL_{flag.variable.upper()}"):
            values[flag.variable] = flag.value_of(_unquoted(flag, variable_text))
    if "command_timeout" in values:
        values["command_timeout"] = max(values["command_timeout"], MIN_TIMEOUT_SECONDS)
    return GlobalOptions(values)


def _unquoted(flag: Flag, value: str) -> str:
    """Remove the quotes that environment files leave around a value, except in credentials."""
    if flag.name in ("user", "password"):
        return value
    try:
        return unwrap(value)
    except ValueError as error:
        reason = "it has an unmatched quote" if flag.name == "auth-jwt-token" else reason_for(value, error)
        raise UsageError(f"invalid value for {flag.label}: {reason}") from None
