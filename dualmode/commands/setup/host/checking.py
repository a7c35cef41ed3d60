"""Everything that a host checks before its first change."""

from __future__ import annotations

import json
import re
import ssl
import time
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from dualmode.commands.setup.host import file_texts, machine, rules
from dualmode.commands.setup.host.manifest import (
    APPLIED,
    DATA,
    INTERIM_CAS,
    MEMBER_UNIT,
    PROXY_OPTIONS,
    STATE_DIRECTORY,
    TLS,
    VARIABLES,
    Manifest,
)
from dualmode.commands.setup.host.members import DIAGNOSIS_PATH, LOADED_PATH, Port, Response, for_each
from dualmode.commands.setup.host.removal import ACCEPT_OTHER_CLUSTER, DELETE_BACKUPS, DELETE_DATA, UNINSTALL, Removal
from dualmode.commands.setup.host.turns import Cluster

_READER: Final = "dualmode/commands/setup/host/read_installed.py"
#: A member that restarts closes connections too, so a refusal must last.
_REFUSAL_SECONDS: Final = 3.0


def check_cluster(file: Manifest, is_uninstalling: bool) -> None:
    """Raise ValueError if this machine's installation, or what a removal has kept, is not of the file's cluster.

    The evidence is a CA in common. A directory lists every CA that it has had, and adoption keeps the trusted ones.
    """
    stored = Removal(file, b"")
    installed = _fingerprints(machine.read(TLS / "ca.pem"))
    is_installed = bool(installed) or APPLIED.exists()
    if is_installed and {*installed, *(stored.owner.authorities if stored.owner else ())}.isdisjoint(file.authorities):
        raise ValueError(
            f"{rules.OTHER_CLUSTER}. Only if this machine's cluster is no longer needed, first run this file with "
            f"{UNINSTALL} {ACCEPT_OTHER_CLUSTER}"
        )
    # The record on the disk outweighs the installation, because the disk may come from another machine. Data without a
    # record may be a replaced machine's own, so it may be used but not deleted.
    recorded = stored.recorded_owner
    if recorded:
        is_refused = set(recorded.authorities).isdisjoint(file.authorities)
    else:
        is_refused = is_uninstalling and not is_installed
    found = stored.data if is_installed else stored.data + stored.backups  # An installation owns its backups.
    places = ", ".join(dict.fromkeys(str(one.parent) for one in found))
    if places and is_refused:
        whose = "another cluster" if recorded else "a cluster of which it has no record"
        raise ValueError(
            f"this machine still has files of {whose} in {places}. Check the machine and the file. If both are right, "
            f"move those files elsewhere or, to delete them for good, run this file with {UNINSTALL} {DELETE_DATA} "
            + f"{DELETE_BACKUPS} " * (not is_installed)
            + ACCEPT_OTHER_CLUSTER
        )


def check_identity(file: Manifest, accepts_older_copy: bool, is_uninstalling: bool = False) -> None:
    """Raise ValueError if the file is not the newest one for this machine. Any of its files can uninstall."""
    applied = Manifest.from_json(content) if (content := machine.read(APPLIED)) else None
    rules.check_host(file, applied)
    if not is_uninstalling:
        rules.check_file(file, applied, _fingerprints(machine.read(TLS / "ca.pem")))
        if file_texts.FOUNDED.exists():  # Before the member has served, a port that is taken can be corrected.
            rules.check_ports(file, applied)
        if not accepts_older_copy:
            rules.check_history(file, applied)
    if not applied or applied.host != file.host:
        check_address(file)


def check_address(file: Manifest) -> None:
    """Raise ValueError if the file's host is another machine."""
    if not machine.has_address(file.host):
        raise ValueError(f"this file is for {file.host}, which resolves to no address of this machine")


def connect(file: Manifest, directory: Path, ca: Path | None = None) -> Cluster:
    """Return the cluster as seen with the TLS files in `directory`. `ca` replaces its CA file."""

    def port(number: int, name: str) -> Port:
        pair = directory / f"{name}.pem", directory / f"{name}-key.pem"
        return Port(number, ca or directory / "ca.pem", *pair, file.host)

    return Cluster(file, port(file.client_port, file.pairs[-1]), port(*file.cluster_port))


class Checks:
    """The checks that need the new program. They write only to the directory `scratch`."""

    def __init__(self, file: Manifest, contents: Mapping[str, bytes], build: Path, scratch: Path) -> None:
        """Read the machine's present settings. Raises ValueError."""
        self._file, self._build, self._scratch = file, build, scratch
        self._staged_options = scratch / file.options.name
        self._staged_options.write_bytes(contents[file.options.name])
        command = (build / "bin/python", "-I", "-c", contents[_READER].decode(), file.options, self._staged_options)
        self._found = json.loads(machine.run(*command, failure=f"cannot read {file.options} or its revocation list"))
        self._is_running = machine.is_running(machine.unit_state(MEMBER_UNIT))
        self._in_use = _files_in_use(file, self._found["installed"])
        #: The TLS files to install. While the CA's key is lost, a host keeps its certificates.
        self.tls = {name: machine.read(path) for name, path in self._in_use.items()}
        self.tls |= {name.removeprefix("tls/"): one for name, one in contents.items() if name.startswith("tls/")}
        if INTERIM_CAS in contents and machine.read(TLS / "ca.pem") != self.tls["ca.pem"]:
            self.tls["ca.pem"] = contents[INTERIM_CAS]
        self._has_new_pairs = "tls/server.pem" in contents
        #: The options for an undo. None if the data has moved, because they would start the member without it.
        self.fallback_options: bytes | None = None
        #: What the running member has loaded.
        self.loaded: dict[str, Any] = {}

    def run(self) -> list[str]:
        """Raise ValueError if the file would do harm. Return the running hosts that it shuts out."""
        file = self._file
        if file.is_proxy != PROXY_OPTIONS.exists() and (self._is_running or not file.is_proxy):
            raise ValueError(
                f"this file is for a {file.role}, which this machine is not; first run it with {UNINSTALL}"
            )
        if not all(self.tls[name] for name in self._in_use):
            raise ValueError("this file has no certificates yet; first run `dualmode setup new-ca --finish`")
        if not TLS.exists():
            rules.check_file(file, None, _fingerprints(machine.read(self._in_use["ca.pem"])))
        self._check_options()
        self._check_paths()
        for name, content in self.tls.items():
            (self._scratch / name).write_bytes(content)
        if self._has_new_pairs:
            _check_handshakes(self._scratch, file)
        cluster = connect(file, self._scratch)
        self._check_members(cluster)
        if not self._is_running or all(
            machine.read(self._in_use.get(name, TLS / name)) == one for name, one in self.tls.items()
        ):
            return []
        try:
            return self._check_connections(cluster)
        except ValueError:
            time.sleep(_REFUSAL_SECONDS)
            return self._check_connections(cluster)

    def _check_options(self) -> None:
        installed, wanted = self._found["installed"], self._found["wanted"]
        data_dir = Path(wanted.get("data-dir") or DATA)
        wal_dir = Path(wanted.get("wal-dir") or data_dir / "member")
        is_moved = not self._is_running and (data_dir / "member").is_dir() and any(wal_dir.glob("*"))
        file, content = self._file, machine.read(self._file.options)
        is_edited = file_texts.is_edited(content.decode(errors="replace"))
        rules.check_options(installed, wanted, is_edited, is_moved, file.options)
        if all(installed.get(name) == wanted.get(name) for name in ("data-dir", "wal-dir")):
            self.fallback_options = self._found["fallback"].encode() if is_edited else content
        command = (self._build / "bin/dualmode", "config", file.role, "--config-file", self._staged_options)
        machine.run(*command, failure=f"dualmode {file.release} refuses the options in cluster.yml")

    def _check_paths(self) -> None:
        file, user = self._file, machine.USER
        for path in map(Path, file.written_paths):
            # The unit gives the state directory to the user.
            if not path.is_relative_to(STATE_DIRECTORY) and not machine.can_access(path, is_written=True):
                raise ValueError(
                    f"the user {user} cannot write {path}, which cluster.yml names. Choose a path in "
                    f"{STATE_DIRECTORY}, or in a new directory from `install -d -o {user} -g {user} DIRECTORY`"
                )
        for path in map(Path, file.read_paths):
            if not machine.can_access(path, is_written=False):
                raise ValueError(
                    f"the user {user} cannot read {path}, which cluster.yml names. Put it there with "
                    f"`install -D -m 640 -g {user} FILE {path}`"
                )

    def _check_members(self, cluster: Cluster) -> None:
        def report(host: str) -> dict[str, Any]:
            response = cluster.clients.request(host, LOADED_PATH)
            return (
                cluster.clients.request(host, DIAGNOSIS_PATH) if response.status else response
            ).json() | response.json()

        for host, response in cluster.peers.request_all([self._file.host, *self._file.hosts], "/version").items():
            if host == self._file.host and not (self._is_running or response.is_silent):
                raise ValueError(f"port {self._file.cluster_port[0]} is in use by another program than {MEMBER_UNIT}")
            if host != self._file.host and response.is_refused and "is revoked" in response.text:
                raise ValueError(f"{host} has revoked the certificates in this file. {rules.USE_NEWEST}")
        readable = () if self._file.is_proxy else self._file.hosts  # A proxy has no user.
        reports = {host: one for host, one in for_each(readable, report).items() if one}
        self.loaded = reports.get(self._file.host, {})
        in_force = {host: one.get("revoked_serials", ()) for host, one in reports.items()}
        rules.check_revocations(self._file, {"this machine": self._found["revoked"]} | in_force)
        releases = {host: (one["release"].split()[-1], one.get("oldest_peer", "")) for host, one in reports.items()}
        rules.check_release(self._file, releases)

    def _check_connections(self, cluster: Cluster) -> list[str]:
        file, in_use = self._file, self._in_use
        number, name = file.cluster_port
        try:
            before = Port(number, in_use["ca.pem"], in_use[f"{name}.pem"], in_use[f"{name}-key.pem"], file.host)
        except OSError:  # The installed files are damaged, so new ones can only help.
            return []
        voters = [] if file.is_proxy else cluster.survey().voters or file.hosts
        others = {*voters, *file.hosts} - {file.host}

        def reach(host: str) -> Response:
            peer, client = cluster.peers.request(host, "/version"), cluster.clients.request(host, "/version")
            return client if client.is_refused and peer.is_ok else peer

        working = [host for host, one in before.request_all(sorted(others), "/version").items() if one.is_ok]
        return rules.hosts_cut_off(file, voters, for_each(working, reach))


def _files_in_use(file: Manifest, options: Mapping[str, Any]) -> dict[str, Path]:
    """Return the paths of the installed certificates, by their names in `TLS`. They may have been set up by hand."""
    if file.is_proxy:
        return {
            name: TLS / name for name in ("ca.pem", *(f"{one}{end}.pem" for one in file.pairs for end in ("", "-key")))
        }
    client, peer = (options.get(f"{port}-transport-security") or {} for port in ("client", "peer"))
    variables = file_texts.read_variables(machine.read(VARIABLES).decode())
    paths = {
        "ca.pem": peer.get("trusted-ca-file"),
        "server.pem": client.get("cert-file"),
        "server-key.pem": client.get("key-file"),
        "peer.pem": peer.get("cert-file"),
        "peer-key.pem": peer.get("key-file"),
        "client-root.pem": variables.get("ETCDCTL_CERT"),
        "client-root-key.pem": variables.get("ETCDCTL_KEY"),
    }
    return {name: Path(path or TLS / name) for name, path in paths.items()}


def _fingerprints(bundle: bytes) -> list[str]:
    blocks = re.findall(rb"^-----BEGIN CERTIFICATE-----([^-]+)-----END", bundle, re.MULTILINE)
    return [machine.digest(b64decode(block)) for block in blocks]


def _check_handshakes(directory: Path, file: Manifest) -> None:
    """Raise ValueError unless a member with these files accepts each of them, by this machine's clock."""
    for name in file.pairs:
        contexts = [ssl.SSLContext(protocol) for protocol in (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER)]
        for context, own in zip(contexts, (name, "server"), strict=True):
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_verify_locations(directory / "ca.pem")
            context.load_cert_chain(directory / f"{own}.pem", directory / f"{own}-key.pem")
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        ends = [
            contexts[0].wrap_bio(down, up, server_hostname=file.host),
            contexts[1].wrap_bio(up, down, server_side=True),
        ]
        try:
            for end in ends * 3:
                with suppress(ssl.SSLWantReadError):
                    end.do_handshake()
        except ssl.SSLError as error:
            raise ValueError(
                f"the certificates in this file are not valid at {time.strftime('%F %R UTC', time.gmtime())}: "
                f"{getattr(error, 'verify_message', error)}. Correct the clock, or run `dualmode setup build` again"
            ) from None
