"""`cluster.yml`, and the options of the members and the proxies that follow from it. There is no I/O here."""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import yaml

from dualmode.commands.certs.certificates import DEFAULT_DAYS, MAX_DAYS
from dualmode.commands.certs.hosts import parse_host
from dualmode.commands.setup.host.file_texts import with_checksum
from dualmode.commands.setup.host.manifest import PASSWORDS, PROXY_DATA, TLS, url
from dualmode.config.options import BY_YAML_PATH

NAME: Final = "cluster.yml"
#: With fewer, no member could restart without an outage.
MIN_HOSTS: Final = 3
SECURITY: Final = ("client-transport-security", "peer-transport-security")
#: The options that follow from the hosts and the certificates, or without which `setup` cannot reach the members.
FIXED: Final = (
    *("name", "cluster-hosts", "cluster-size", "advertise-client-urls", "initial-advertise-peer-urls"),
    *("initial-cluster", "initial-cluster-state", "force-new-cluster", "enable-grpc-gateway", "config-file", "proxy"),
)
_FIXED_SECURITY: Final = (
    *("cert-file", "key-file", "trusted-ca-file", "client-crl-file", "client-cert-auth"),
    *("peer-cert-file", "peer-key-file", "peer-trusted-ca-file", "peer-crl-file", "peer-client-cert-auth"),
)
#: These decide whom a proxy trusts and as whom it calls. Of several workers, only one would report its clients.
_FIXED_FOR_PROXIES: Final = (
    *(
        "name",
        "config-file",
        "data-dir",
        "mode",
        "workers",
        "endpoints",
        "initial-cluster",
        "discovery",
        "discovery-srv",
    ),
    *("cert", "key", "cacert", "insecure-skip-tls-verify", "user-credentials", "unknown-users"),
)
_NUMBERS: Final = {
    "client-port": (2379, 65535),
    "peer-port": (2380, 65535),
    "certificate-days": (DEFAULT_DAYS, MAX_DAYS),
}
_COMMENTS: Final = {
    "hosts": "The members' machines. After any change to this file, run `dualmode setup build`.",
    "proxies": "Further machines, each of which runs a proxy. Their options go under `proxy-options`.",
    "aliases": "Further names and addresses by which clients connect.",
    "options": "The members' options, without their dashes.",
    "backup": "Variables of the backup job, such as BACKUP_LOCATION. `backup-hosts` limits it to some hosts.",
}
_KEYS: Final = (*_COMMENTS, *_NUMBERS, "proxy-options", "backup-hosts")
_VARIABLE: Final = re.compile(r"(?!ETCDCTL_)[A-Za-z_][A-Za-z0-9_]*")

#: The keys that lead to a value, such as ("options", "data-dir"), in lower case.
Place = tuple[str, ...]


class SettingError(ValueError):
    """A mistake in cluster.yml, with its line if that is known."""

    def __init__(self, text: str, line: int | None = None) -> None:
        super().__init__(f"{NAME}: {f'line {line}: ' if line else ''}{text}")
        self.text = text


@dataclass(frozen=True)
class ClusterFile:
    """The settings of a cluster."""

    hosts: list[str]
    proxies: list[str]
    backup_hosts: list[str]
    aliases: list[str]
    options: dict[str, Any]
    proxy_options: dict[str, Any]
    backup: dict[str, str]
    client_port: int
    peer_port: int
    certificate_days: int
    #: How the file writes each host and proxy.
    spellings: dict[str, str]
    lines: dict[Place, int]

    @property
    def machines(self) -> list[str]:
        """The members' hosts, and then the proxies'."""
        return [*self.hosts, *self.proxies]

    def options_of(self, host: str) -> dict[str, Any]:
        """Return the options of a host's member or proxy."""

        def security(name: str) -> dict[str, Any]:
            files = {"cert-file": name, "key-file": f"{name}-key", "trusted-ca-file": "ca", "crl-file": "crl"}
            return {option: f"{TLS}/{file}.pem" for option, file in files.items()} | {"client-cert-auth": True}

        is_proxy = host in self.proxies
        everywhere = "::" if any(":" in one for one in ([host] if is_proxy else self.hosts)) else "0.0.0.0"  # noqa: S104
        suffix = "" if self.peer_port == _NUMBERS["peer-port"][0] else f":{self.peer_port}"
        options: dict[str, Any] = {
            "name": host,
            "listen-client-urls": url(everywhere, self.client_port),
            "listen-metrics-urls": "http://127.0.0.1:2381",
            SECURITY[0]: security("server"),
        }
        if is_proxy:
            options |= {
                "data-dir": str(PROXY_DATA),
                "endpoints": self._endpoints(self.hosts),
                "cacert": f"{TLS}/ca.pem",
                "cert": f"{TLS}/client.pem",
                "key": f"{TLS}/client-key.pem",
                "user-credentials": f"{TLS}/{PASSWORDS}",
            }
        else:
            options |= {
                "cluster-hosts": ",".join((f"[{one}]" if ":" in one else one) + suffix for one in sorted(self.hosts)),
                "cluster-size": len(self.hosts),
                "advertise-client-urls": url(host, self.client_port),
                "listen-peer-urls": url(everywhere, self.peer_port),
                "initial-advertise-peer-urls": url(host, self.peer_port),
                SECURITY[1]: security("peer") | {"allowed-cn": ["peer"]},
            }
        own = self.proxy_options if is_proxy else self.options
        return options | own | {name: options[name] | (own.get(name) or {}) for name in SECURITY if name in options}

    def options_text(self, host: str) -> bytes:
        """Return a host's member.yml or proxy.yml. A member's changes with its variables, which it does not report."""
        text = yaml.safe_dump(self.options_of(host))
        if host in self.hosts and (variables := self.bucket_variables):
            text += f"# The bucket's variables have the digest {hashlib.sha256(variables).hexdigest()[:16]}.\n"
        return with_checksum(text).encode()

    @property
    def bucket_variables(self) -> bytes:
        """The file with the variables that a member needs for `restore-from`. It is empty without a bucket there."""
        needed = self.backup if "://" in str(self.options.get("restore-from")) else {}
        return variables_text({name: one for name, one in needed.items() if not name.startswith("BACKUP_")})

    def client_variables(self, prefix: str, name: str, uses_proxies: bool = False) -> dict[str, str]:
        """Return the variables with which a client connects, whose files' paths begin with `prefix`."""
        return {
            "ETCDCTL_ENDPOINTS": self._endpoints(self.proxies if uses_proxies and self.proxies else self.hosts),
            "ETCDCTL_CACERT": f"{prefix}ca.pem",
            "ETCDCTL_CERT": f"{prefix}{name}.pem",
            "ETCDCTL_KEY": f"{prefix}{name}-key.pem",
        }

    def _endpoints(self, hosts: Sequence[str]) -> str:
        return ",".join(url(host, self.client_port) for host in sorted(hosts))


def variables_text(variables: Mapping[str, str]) -> bytes:
    """Return a file that both a shell and systemd read."""
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items()).encode()


def new_text(hosts: Sequence[str], **settings: Any) -> bytes:
    """Return a new cluster.yml."""
    defaults: dict[str, Any] = {"hosts": list(hosts), "proxies": [], "aliases": []}
    defaults |= {"options": {"auto-compaction-retention": "1h"}, "backup": None}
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

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        try:
            return super().construct_object(node, deep)
        except (LookupError, AttributeError, TypeError, ValueError):  # PyYAML does not check a tagged value.
            raise yaml.MarkedYAMLError(problem="the value does not fit its tag", problem_mark=node.start_mark) from None

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        seen = set()
        for key, _ in node.value if isinstance(node, yaml.MappingNode) else ():
            # Options ignore the letter case, but an HTTP proxy's variables are often given in both.
            name = str(key.value) if "_" in key.value else str(key.value).lower()
            if name in seen:
                raise yaml.MarkedYAMLError(problem=f"{key.value} is given twice", problem_mark=key.start_mark)
            seen.add(name)
        return super().construct_mapping(node, deep)


def load_yaml(content: bytes) -> Any:
    """Return the contents of a YAML file. Raises YAMLError."""
    return yaml.load(content, _Loader)  # noqa: S506 - a SafeLoader


def parse(content: bytes) -> ClusterFile:
    """Read a cluster.yml. Raises ValueError."""
    try:
        found = load_yaml(content)
        return _Reader(dict(_lines(yaml.compose(content, _Loader), ()))).read(found)
    except yaml.MarkedYAMLError as error:  # Its own text quotes the line, which may have a secret.
        marks = [mark for mark in (error.context_mark, error.problem_mark) if mark]
        raise SettingError(str(error.problem), marks[0].line + 1 if marks else None) from None
    except (yaml.YAMLError, RecursionError) as error:
        raise SettingError(str(error)) from None


def _lines(node: yaml.Node | None, place: Place) -> Iterator[tuple[Place, int]]:
    for key, value in node.value if isinstance(node, yaml.MappingNode) and len(place) < 3 else ():
        yield (inner := (*place, str(key.value).lower())), key.start_mark.line + 1
        yield from _lines(value, inner)


class _Reader:
    """The checks of a cluster.yml, given the line of each key. They raise SettingError."""

    def __init__(self, lines: dict[Place, int]) -> None:
        self._lines = lines

    def _error(self, text: str, *place: str) -> SettingError:
        return SettingError(text, self._lines.get(tuple(map(str.lower, place))))

    def read(self, found: Any) -> ClusterFile:
        """Return the settings."""
        settings = {key.lower(): one for key, one in self._mapping(found).items()}
        for key in sorted(settings.keys() - set(_KEYS)):
            raise self._error(
                f"unknown key {key}; use {', '.join(_KEYS)}. A member's option belongs under `options`", key
            )
        hosts, proxies, backup_hosts, aliases = (
            self._hosts(settings.get(key), key) for key in ("hosts", "proxies", "backup-hosts", "aliases")
        )
        if len(hosts) < MIN_HOSTS:
            raise self._error(f"list at least {MIN_HOSTS} hosts, so that a restart keeps the quorum", "hosts")
        for host in sorted(proxies.keys() & hosts.keys()):
            raise self._error(f"{host} is in `hosts` too; give a proxy a machine of its own", "proxies")
        for host in sorted(backup_hosts.keys() - hosts.keys()):
            raise self._error(f"{host} cannot run the backup job, because it is not in `hosts`", "backup-hosts")
        if settings.get("proxy-options") and not proxies:
            raise self._error("proxy-options has no effect without `proxies`", "proxy-options")
        client_port, peer_port, days = (self._number(settings.get(key, one[0]), key) for key, one in _NUMBERS.items())
        if client_port == peer_port:
            raise self._error("client-port and peer-port must differ", "client-port")
        return ClusterFile(
            list(hosts),
            list(proxies),
            list(hosts if settings.get("backup-hosts") is None else backup_hosts),
            list(aliases),
            self._options(settings.get("options"), "options", FIXED),
            self._options(settings.get("proxy-options"), "proxy-options", _FIXED_FOR_PROXIES),
            self._variables(settings.get("backup")),
            client_port,
            peer_port,
            days,
            hosts | proxies,
            self._lines,
        )

    def _mapping(self, value: Any, *place: str) -> dict[str, Any]:
        if not isinstance(value, dict | None):
            raise self._error(f"{place[-1] if place else 'the file'} must have lines of the form `NAME: VALUE`", *place)
        return {str(key): one for key, one in (value or {}).items()}

    def _options(self, value: Any, key: str, fixed: Sequence[str]) -> dict[str, Any]:
        options = {name.lower(): one for name, one in self._mapping(value, key).items()}
        paths: list[Place] = [(name,) for name in options]
        for section in options.keys() & set(SECURITY):
            options[section] = {
                name.lower(): one for name, one in self._mapping(options[section], key, section).items()
            }
            paths += [(section, name) for name in options[section]]
        for path in paths:
            if path in BY_YAML_PATH and BY_YAML_PATH[path].name in (*fixed, *_FIXED_SECURITY):
                raise self._error(f"remove {path[-1]} from `{key}`, because `setup` decides it", key, *path)
        return options

    def _hosts(self, value: Any, key: str) -> dict[str, str]:
        """Return how each host is written, by its name in certificates."""
        if not isinstance(value, list | None) or not all(isinstance(one, str) for one in value or ()):
            raise self._error(f"{key} must be a list of names or addresses, such as [m1, m2, m3]", key)
        hosts: dict[str, str] = {}
        for given in value or ():
            try:
                host = parse_host(given)
            except ValueError as error:
                raise self._error(str(error), key) from None
            if "/" in given or given.count(":") == 1 or "]:" in given:
                raise self._error(f"write {given} as {host}; the keys client-port and peer-port set the ports", key)
            if "*" in host and key != "aliases":
                raise self._error(f"list the {key} without wildcards", key)
            if host in hosts:
                raise self._error(f"{host} is listed twice", key)
            hosts[host] = given
        return hosts

    def _number(self, value: Any, key: str) -> int:
        most = _NUMBERS[key][1]
        if not re.fullmatch(r"[1-9][0-9]{0,9}", str(value)) or int(value) > most:  # Templates put numbers in quotes.
            raise self._error(f"{key} must be an integer from 1 to {most}", key)
        return int(value)

    def _variables(self, value: Any) -> dict[str, str]:
        variables = self._mapping(value, "backup")
        for name, one in variables.items():
            if not _VARIABLE.fullmatch(name):  # A line such as `NAME=SECRET: x` must not be repeated.
                shown = re.split(r"[^\w-]", name)[0]
                raise self._error(f"backup cannot set {shown}; use a variable such as BACKUP_LOCATION", "backup", name)
            if not isinstance(one, str) or re.search(r"['\x00-\x1f]", one):
                text = f"write the value of {name} in double quotes, on one line, without an apostrophe"
                raise self._error(text, "backup", name)
        return variables
