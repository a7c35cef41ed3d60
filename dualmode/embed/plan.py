"""Complete the options of an embedded member with free ports, a temporary data directory and matching URLs."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from dualmode.embed.arguments import flags_of
from dualmode.embed.inheritance import current_directory
from dualmode.embed.ports import Port
from dualmode.embed.tls import CLIENTS, PEERS, Side, check_urls, client_files, scheme_of
from dualmode.errors import ConfigError, StartError

#: The WAL segment size of a temporary member. A segment is allocated and read at each start, so it is kept small.
TEMPORARY_SEGMENT_BYTES: Final = 4 * 1024 * 1024
#: The file with which a temporary member is asked to start over; see `restarts.py`.
START_OVER_FILE: Final = "start-over"
_TLS_FILES: Final = ("cert_file", "key_file", "ca_file")


class Plan:
    """The options of one member, and the ports and directory that are reserved for it until `release`."""

    def __init__(self, options: dict[str, Any], ports: Sequence[Port] = ()) -> None:
        """Complete `options`. `ports` are already reserved for URLs among them.

        Raises `TypeError` for an unknown option and `StartError` for one that would have no effect.
        """
        flags_of(options)
        self.options = options
        #: The temporary directory, or an empty string if the program has chosen a data directory. The process that runs
        #: the member creates it, so nothing is left behind if the program is killed earlier.
        self.directory = ""
        #: Relative paths keep their meaning if the program changes its directory before a restart.
        self.working_directory = current_directory()
        self._ports = list(ports)
        if "config_file" in options:
            self._known = {**options, **_settings_from_file(self.flags)}
        else:
            self._complete()
            self._known = options
        self.name: str = self._known["name"]

    def _complete(self) -> None:
        options = self.options
        name = options.setdefault("name", "default")
        if "data_dir" not in options:
            self.directory = str(Path(tempfile.gettempdir(), f"dualmode-{os.urandom(8).hex()}"))
            options["data_dir"] = str(Path(self.directory, "data"))
            options.setdefault("unsafe_no_fsync", True)  # The data is discarded after a crash anyway.
            options.setdefault("wal_segment_bytes", TEMPORARY_SEGMENT_BYTES)
        options.setdefault("log_level", "warn")
        self._choose_urls(CLIENTS)
        options.setdefault("advertise_client_urls", options["listen_client_urls"])
        self._choose_urls(PEERS)
        options.setdefault("initial_advertise_peer_urls", options["listen_peer_urls"])
        peer_urls = _texts(options["initial_advertise_peer_urls"])
        if not options.get("cluster_hosts"):
            options.setdefault("initial_cluster", ",".join(f"{name}={url}" for url in peer_urls))

    def _choose_urls(self, side: Side) -> None:
        if side.urls in self.options:
            urls = _texts(self.options[side.urls])
            check_urls(self.options, side, urls)
            self.options[side.urls] = [self._with_port(url) for url in urls]
            return
        self.options[side.urls] = self._free_port().url(scheme_of(self.options, side))

    def _with_port(self, url: str) -> str:
        """Return `url` with port 0 replaced by a free port, because clients must know the number."""
        place = url.strip().removesuffix("/")
        return f"{place.removesuffix(':0')}:{self._free_port().number}" if place.endswith(":0") else url

    def _free_port(self) -> Port:
        port = Port()
        self._ports.append(port)
        return port

    @property
    def flags(self) -> list[str]:
        """The options as flags of `dualmode member`."""
        return flags_of(self.options)

    @property
    def url(self) -> str:
        """The URL at which the member serves clients."""
        return _texts(self._known["advertise_client_urls"])[0]

    @property
    def client_files(self) -> dict[str, Any]:
        """The TLS arguments for a client of this member."""
        directory = Path(self._known["data_dir"])
        files = client_files(self._known, str(directory / "fixtures" / "client" / "cert.pem"))
        return {argument: os.path.join(self.working_directory, path) for argument, path in files.items()}

    def check_tls_files(self) -> None:
        """Raise `StartError` for a missing TLS file whose name may be a password, which the member would log."""
        given = {name: path for name, path in self.options.items() if name.endswith(_TLS_FILES) and type(path) is str}
        # A member starts without client_cert_file and client_key_file, which only its clients need.
        given = {name: path for name, path in given.items() if not name.startswith("client_")}
        directory = self.working_directory or ""
        if missing := {name: path for name, path in given.items() if not os.path.exists(os.path.join(directory, path))}:
            from dualmode.client.core.misplaced_secrets import check_files  # deferred: it would delay every start

            check_files(missing)

    def release(self) -> None:
        """Release the ports and remove the temporary directory."""
        for port in self._ports:
            port.release()
        if self.directory:
            shutil.rmtree(self.directory, ignore_errors=True)


def _texts(value: str | Sequence[str]) -> list[str]:
    return value.split(",") if isinstance(value, str) else list(value)


def _settings_from_file(flags: Sequence[str]) -> dict[str, Any]:
    """Return the options that clients need from a member with a configuration file. Raises `StartError`."""
    from dualmode.config.load import load
    from dualmode.config.option import Mode
    from dualmode.config.settings import MemberSettings

    try:
        settings = load("member", flags, {}).settings(Mode.MEMBER)
    except ConfigError as error:
        raise StartError(str(error)) from None
    assert isinstance(settings, MemberSettings)
    tls = settings.serving.tls
    return {
        "name": settings.name,
        "data_dir": settings.data_dir,
        "advertise_client_urls": [str(url) for url in settings.cluster.advertise_client_urls],
        "auto_tls": tls.is_automatic,
        "cert_file": tls.cert_file,
        "key_file": tls.key_file,
        "trusted_ca_file": tls.trusted_ca_file,
        "client_cert_auth": tls.client_cert_auth,
        "client_cert_file": tls.client_cert_file,
        "client_key_file": tls.client_key_file,
    }
