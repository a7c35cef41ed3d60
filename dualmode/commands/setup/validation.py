"""Refuse a cluster.yml with which a member, a proxy or the backup job would not work, or a key would have no effect.

Each host checks again, with its own release and its own files.
"""

from __future__ import annotations

import re
import shlex
import tempfile
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from dualmode.commands.setup.cluster_file import ClusterFile, SettingError
from dualmode.config.advice import ineffective
from dualmode.config.load import Loaded, load
from dualmode.config.option import Mode
from dualmode.config.values import Values
from dualmode.ctl.command_line.commands import Invocation
from dualmode.ctl.command_line.flags import UsageError
from dualmode.ctl.etcdctl import CTL
from dualmode.errors import ConfigError

#: The flag that the backup job's unit makes of each variable.
_BACKUP_FLAGS: Final = {"BACKUP_EVERY": "every", "BACKUP_KEEP": "keep", "BACKUP_METRICS_URL": "listen-metrics-urls"}
_BACKUP_VARIABLES: Final = ("BACKUP_LOCATION", *_BACKUP_FLAGS, "BACKUP_FLAGS")
#: The units hide the first from their processes, and let them only read the second.
_HIDDEN: Final = ("/home", "/root", "/run/user")
_READ_ONLY: Final = ("/etc", "/usr", "/boot")
#: A smaller quota was meant in another unit.
_MIN_QUOTA_BYTES: Final = 1_000_000
_LOG_STREAMS: Final = ("default", "stderr", "stdout", "systemd/journal", "/dev/stderr", "/dev/stdout")
#: How an error about the generated file names an option.
_SOURCE: Final = re.compile(r"generated\.yml line \d+, ([^\s:,;]+)")

#: An option, and what is wrong with it.
_Mistakes = Iterator[tuple[str, str]]


def check(settings: ClusterFile) -> None:
    """Raise ValueError for the first mistake."""
    for mistake in tolerable_mistakes(settings):
        raise mistake


def tolerable_mistakes(settings: ClusterFile) -> list[SettingError]:
    """Return the mistakes with which the hosts still take their files. Raises SettingError for any other."""
    found = list(_backup_mistakes(settings))
    for host in (*settings.hosts[:1], *settings.proxies[:1]):
        mode, key = (Mode.PROXY, "proxy-options") if host in settings.proxies else (Mode.MEMBER, "options")
        loaded = _load(settings, host)
        try:
            loaded.settings(mode)
        except ConfigError as error:
            raise _option_error(settings, key, error.faults[0]) from None
        texts = [text for text in loaded.notices_for(mode) if re.search(" is ignored| has no effect", text)]
        texts += ineffective(loaded.values) if mode is Mode.MEMBER else ()
        found += [_option_error(settings, key, text) for text in dict.fromkeys(texts)]
        found += [
            SettingError(f"{name} {text}", settings.lines.get((key, name)))
            for name, text in _mistakes(settings, loaded.values, mode)
        ]
    return found


def _option_error(settings: ClusterFile, key: str, text: str) -> SettingError:
    """Return an error about the generated file as one about the options under `key` in cluster.yml."""
    names = [*_SOURCE.findall(text), *re.findall(r"--([\w-]+)", text)]
    lines = (settings.lines.get((key, *name.split("."))) for name in names)
    own = _SOURCE.sub(r"\1", re.sub(r"\S*(generated\.yml)", r"\1", text))
    return SettingError(f"invalid {key}: {own}", next(filter(None, lines), settings.lines.get((key,))))


def paths(settings: ClusterFile, host: str) -> tuple[list[str], list[str]]:
    """Return the paths from cluster.yml to which a host's member or proxy writes, and those that it reads."""
    found = list(_paths(_load(settings, host).values))
    return [path for _, path, is_written in found if is_written], [
        path for _, path, is_written in found if not is_written
    ]


def _load(settings: ClusterFile, host: str) -> Loaded:
    with tempfile.TemporaryDirectory() as temporary:
        file = Path(temporary, "generated.yml")
        file.write_bytes(settings.options_text(host))
        return load(Mode.PROXY if host in settings.proxies else Mode.MEMBER, [f"--config-file={file}"], {})


def _paths(values: Values) -> Iterator[tuple[str, str, bool]]:
    """Yield each option that names a path, with that path and whether it is written."""
    written = [(name, values[name]) for name in ("data-dir", "wal-dir", "audit-log")]
    written += [("log-outputs", one) for one in values["log-outputs"]]
    yield from ((name, str(path), True) for name, path in written if path and path not in _LOG_STREAMS)
    read = [("auth-token", one) for one in re.findall(r"-key=([^,]+)", values["auth-token"])]
    read += [("restore-identity", values["restore-identity"])]
    yield from ((name, str(path), False) for name, path in read if path)


def _mistakes(settings: ClusterFile, values: Values, mode: Mode) -> _Mistakes:
    for name, path, is_written in _paths(values):
        if problem := _path_problem(path, is_written):
            yield name, problem
    ports = {"listen-client-urls": settings.client_port}
    ports |= {"listen-client-http-urls": settings.client_port} if values["listen-client-http-urls"] else {}
    ports |= {"listen-peer-urls": settings.peer_port} if mode is Mode.MEMBER else {}
    for name, port in ports.items():
        if not any(url.is_tls and url.port == port for url in values[name]):
            yield name, f"needs an https URL with the port {port}; the keys client-port and peer-port set the ports"
    if 0 < values["quota-backend-bytes"] < _MIN_QUOTA_BYTES:
        yield "quota-backend-bytes", "is in bytes, so the cluster would refuse all writes; 4000000000 is 4 GB"
    if values.is_given("cluster-forbid-empty") and not values["cluster-forbid-empty"]:
        yield "cluster-forbid-empty", "is true on each host that has served; see await-restore"
    if (location := values["restore-from"]) and "://" not in location and (problem := _path_problem(location, False)):
        yield "restore-from", problem


def _path_problem(path: str, is_written: bool) -> str:
    forbidden = _HIDDEN + _READ_ONLY * is_written
    if path.startswith("/") and not any(map(PurePosixPath(path).is_relative_to, forbidden)):
        return ""
    return f"must be an absolute path outside {', '.join(forbidden)}"


def _backup_mistakes(settings: ClusterFile) -> Iterator[SettingError]:
    for name, value in settings.backup.items():
        if problem := _variable_problem(name, value):
            yield SettingError(f"invalid variables under `backup`: {problem}", settings.lines[("backup", name.lower())])


def _variable_problem(name: str, value: str) -> str:
    if name == "BACKUP_LOCATION":  # The value is not repeated, because a wrong URL may have a password.
        is_bucket = re.match(r"(?i)(s3|gs|az)://[\w.-]+(/|$)", value)
        problem = "" if is_bucket else _path_problem(value, is_written=True)
        return problem and f"{name} {problem}, or a URL such as s3://BUCKET/PREFIX without credentials"
    if name not in _BACKUP_VARIABLES:
        # Other variables are for the bucket's library, and only those for an HTTP proxy may be in lower case.
        is_lower = name != name.upper() and not name.endswith("_proxy")
        is_unread = is_lower or name.startswith("BACKUP_") or f"BACKUP_{name}" in (*_BACKUP_VARIABLES, "BACKUP_HOSTS")
        known = ", ".join(_BACKUP_VARIABLES)
        return f"the backup job reads no {name}, only {known} and a bucket's variables, in capitals" * is_unread
    try:
        line = [f"--{_BACKUP_FLAGS[name]}={value}"] if name in _BACKUP_FLAGS else shlex.split(value)
        invocation = Invocation("", CTL, ["backup", "take", *line])
        invocation.find()
        words = invocation.flags.parse(invocation.rest).words
    except (UsageError, ValueError) as error:
        return str(error)
    return f"{words[0]} is no flag" if words else ""
