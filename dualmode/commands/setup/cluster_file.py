"""`cluster.yml`, and the members' options that follow from it. There is no I/O here."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import yaml

from dualmode.commands.setup.host.file_texts import with_checksum
from dualmode.commands.setup.host.manifest import TLS, url
from dualmode.ctl.tls.certificates import DEFAULT_DAYS, MAX_DAYS
from dualmode.ctl.tls.hosts import parse_host

NAME: Final = "cluster.yml"
#: With fewer, no member could restart without an outage.
MIN_HOSTS: Final = 3
SECURITY: Final = ("client-transport-security", "peer-transport-security")
#: The options that follow from the hosts and the certificates, or without which `setup` cannot reach the members.
FIXED: Final = (
    *("name", "cluster-hosts", "cluster-size", "advertise-client-urls", "initial-advertise-peer-urls"),
    *("initial-cluster", "initial-cluster-state", "force-new-cluster", "enable-grpc-gateway"),
)
_FIXED_SECURITY: Final = {"cert-file", "key-file", "trusted-ca-file", "crl-file", "client-cert-auth"}
_NUMBERS: Final = {
    "client-port": (2379, 65535),
    "peer-port": (2380, 65535),
    "certificate-days": (DEFAULT_DAYS, MAX_DAYS),
}
_COMMENTS: Final = {
    "hosts": "The members' machines. After any change to this file, run `dualmode setup build`.",
    "aliases": "Further names and addresses by which clients connect.",
    "options": "The members' options, without their dashes.",
    "backup": "Variables of the backup job, such as BACKUP_LOCATION.",
}
_VARIABLE: Final = re.compile(r"(?!ETCDCTL_)[A-Za-z_][A-Za-z0-9_]*")


@dataclass(frozen=True)
class ClusterFile:
    """The settings of a cluster."""

    hosts: list[str]
    aliases: list[str]
    options: dict[str, Any]
    backup: dict[str, str]
    client_port: int
    peer_port: int
    certificate_days: int

    def member_options(self, host: str) -> dict[str, Any]:
        """Return the options of a host's member."""

        def security(name: str) -> dict[str, Any]:
            files = {"cert-file": name, "key-file": f"{name}-key", "trusted-ca-file": "ca", "crl-file": "crl"}
            return {option: f"{TLS}/{file}.pem" for option, file in files.items()} | {"client-cert-auth": True}

        everywhere = "::" if any(":" in one for one in self.hosts) else "0.0.0.0"  # noqa: S104
        suffix = "" if self.peer_port == _NUMBERS["peer-port"][0] else f":{self.peer_port}"
        options: dict[str, Any] = {
            "name": host,
            "cluster-hosts": ",".join((f"[{one}]" if ":" in one else one) + suffix for one in sorted(self.hosts)),
            "cluster-size": len(self.hosts),
            "listen-client-urls": url(everywhere, self.client_port),
            "advertise-client-urls": url(host, self.client_port),
            "listen-peer-urls": url(everywhere, self.peer_port),
            "initial-advertise-peer-urls": url(host, self.peer_port),
            "listen-metrics-urls": "http://127.0.0.1:2381",
            SECURITY[0]: security("server"),
            SECURITY[1]: security("peer") | {"allowed-cn": ["peer"]},
        }
        return options | self.options | {name: options[name] | (self.options.get(name) or {}) for name in SECURITY}

    def member_text(self, host: str) -> bytes:
        """Return a host's member.yml."""
        return with_checksum(yaml.safe_dump(self.member_options(host))).encode()

    def client_variables(self, prefix: str, name: str) -> dict[str, str]:
        """Return the variables with which a client connects, whose files' paths begin with `prefix`."""
        return {
            "ETCDCTL_ENDPOINTS": ",".join(url(host, self.client_port) for host in sorted(self.hosts)),
            "ETCDCTL_CACERT": f"{prefix}ca.pem",
            "ETCDCTL_CERT": f"{prefix}{name}.pem",
            "ETCDCTL_KEY": f"{prefix}{name}-key.pem",
        }


def variables_text(variables: Mapping[str, str]) -> bytes:
    """Return a file that both a shell and systemd read."""
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items()).encode()


def new_text(hosts: Sequence[str], **settings: Any) -> bytes:
    """Return a new cluster.yml."""
    defaults = {"hosts": list(hosts), "aliases": [], "options": {"auto-compaction-retention": "1h"}, "backup": None}
    parts = []
    for key, value in (defaults | settings).items():
        text = yaml.safe_dump({key: value}, default_flow_style=None if isinstance(value, list) else False)
        parts.append((f"# {_COMMENTS[key]}\n" if key in _COMMENTS else "") + (f"{key}:\n" if value is None else text))
    return "".join(parts).encode()


class _Loader(yaml.SafeLoader):
    """A loader that changes no value and drops none.

    PyYAML would keep only the last of two equal keys, and would read `0123` as 83 and `off` as false.
    """

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        if kind is yaml.ScalarNode and not re.fullmatch(r"|~|null|[Tt]rue|[Ff]alse|0|-?[1-9][0-9]*", value):
            return self.DEFAULT_SCALAR_TAG
        return super().resolve(kind, value, implicit)  # type: ignore[no-untyped-call]

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        keys = [str(key.value) for key, _ in node.value]
        if repeated := [key for key in keys if keys.count(key) > 1]:
            raise yaml.YAMLError(f"{repeated[0]} is given twice")
        return super().construct_mapping(node, deep)


def load_yaml(content: bytes) -> Any:
    """Return the contents of a YAML file. Raises YAMLError."""
    return yaml.load(content, _Loader)  # noqa: S506 - a SafeLoader


def parse(content: bytes) -> ClusterFile:
    """Read a cluster.yml. Raises ValueError."""
    try:
        settings = _mapping(load_yaml(content), "the file")
        if unknown := settings.keys() - {*_COMMENTS, *_NUMBERS}:
            raise ValueError(f"unknown key {min(unknown)}; a member's option belongs under `options`")
        hosts, options = _hosts(settings.get("hosts"), "hosts"), _mapping(settings.get("options"), "options")
        if len(hosts) < MIN_HOSTS or any("*" in host for host in hosts):
            raise ValueError(f"list at least {MIN_HOSTS} hosts, without wildcards, so that a restart keeps the quorum")
        security = {name for section in SECURITY for name in _mapping(options.get(section), section)}
        names = {name.removeprefix("peer-").replace("client-crl", "crl") for name in (*options, *security)}
        if fixed := (options.keys() & set(FIXED)) | (names & _FIXED_SECURITY):
            raise ValueError(f"remove {min(fixed)} from `options`, because `setup` decides it")
        numbers = [_number(settings.get(name, default), name, most) for name, (default, most) in _NUMBERS.items()]
        aliases = _hosts(settings.get("aliases"), "aliases")
        return ClusterFile(hosts, aliases, options, _variables(settings.get("backup")), *numbers)
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        raise ValueError(f"{NAME}: {error}") from None


def _mapping(value: Any, name: str) -> dict[str, Any]:
    if not isinstance(value, dict | None):
        raise ValueError(f"{name} must have lines of the form `NAME: VALUE`")
    return {str(key): one for key, one in (value or {}).items()}


def _hosts(value: Any, name: str) -> list[str]:
    if not isinstance(value, list | None) or not all(isinstance(one, str) for one in value or ()):
        raise ValueError(f"{name} must be a list of names or addresses, such as [m1, m2, m3]")
    hosts = [parse_host(one) for one in value or ()]
    for host, given in zip(hosts, value or (), strict=True):
        if "/" in given or given.count(":") == 1 or "]:" in given:
            raise ValueError(f"write {given} as {host}; the keys client-port and peer-port set the ports")
        if hosts.count(host) > 1:
            raise ValueError(f"{host} is listed twice")
    return hosts


def _number(value: Any, name: str, most: int) -> int:
    if not re.fullmatch(r"[1-9][0-9]{0,9}", str(value)) or int(value) > most:  # Templates put numbers in quotes.
        raise ValueError(f"{name} must be an integer from 1 to {most}")
    return int(value)


def _variables(value: Any) -> dict[str, str]:
    variables = _mapping(value, "backup")
    for name, one in variables.items():
        if not _VARIABLE.fullmatch(name):
            raise ValueError(f"backup cannot set {name}; use a variable such as BACKUP_LOCATION")
        if not isinstance(one, str) or re.search(r"['\x00-\x1f]", one):
            raise ValueError(f"backup: write the value of {name} in double quotes, on one line, without an apostrophe")
    return variables
