"""One member, whose directory and ports stay the same while its program changes."""

from __future__ import annotations

import http.client
import json
import re

from tests.harness.forked import start_child
from tests.harness.grpc_client import Client
from tests.harness.processes import ServerProcess, free_port
from tests.harness.servers import DUALMODE

#: A proposal that was dropped gets no response, so a call is given up early and repeated.
CALL_TIMEOUT_SECONDS = 3


def new_url():
    return f"http://127.0.0.1:{free_port()}"


class Node:
    """The member listens on two peer URLs, so that an update can move it between them without a restart."""

    def __init__(self, name, directory, release, flags, listen_urls=None):
        self.name = name
        self.data_dir = directory / name
        #: The etcd that it runs, or would go back to.
        self.release = release
        self.flags = flags
        self.listen_urls = listen_urls or [new_url(), new_url()]
        self.peer_urls = self.listen_urls[:1]
        self.port = free_port()
        self.id = 0
        self.is_dualmode = False
        #: The flags that only dualmode has.
        self.dualmode_flags = []
        #: The flags with which it founded or joined its cluster.
        self.initial_flags = []
        self.process = None
        #: Whether its exit is expected, and is no failure.
        self.may_exit = False
        self._client = None

    def __str__(self):
        return f"{self.name} ({'dualmode' if self.is_dualmode else self.release})"

    def arguments(self):
        """Return the flags that both programs take."""
        return [
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls=http://127.0.0.1:{self.port}",
            f"--advertise-client-urls=http://127.0.0.1:{self.port}",
            f"--listen-peer-urls={','.join(self.listen_urls)}",
            *self.initial_flags,
            *self.flags,
        ]

    def launch(self, *flags):
        """Start the member's program without waiting for it."""
        if self.is_dualmode:
            command = [*DUALMODE, *self.arguments(), *self.dualmode_flags]
        else:
            command = [str(self.release.program), *self.arguments(), "--logger=zap"]
        self.process = ServerProcess(self.name, [*command, *flags], self.data_dir.parent, lambda: True)
        self.process.start_child = start_child
        self.process.launch()

    def stop(self, is_killed):
        """Kill the member or stop it gracefully, if it was started."""
        self.disconnect()
        if self.process:
            (self.process.kill if is_killed else self.process.stop)()
            self.process = None

    @property
    def client(self):
        self._client = self._client or Client(f"127.0.0.1:{self.port}", timeout_seconds=CALL_TIMEOUT_SECONDS)
        return self._client

    @property
    def is_connected(self):
        return self._client is not None

    def disconnect(self):
        """Close the connection, so that the next call does not wait for gRPC's backoff."""
        if self._client:
            self._client.close()
            self._client = None

    def versions(self):
        """Return the response to /version on the peer port, which needs no quorum, or an empty dictionary."""
        text = _get(self.listen_urls[0].removeprefix("http://"), "/version")
        return json.loads(text) if text else {}

    def fingerprint(self):
        """Return the revision, the hash and the auth revision, even if a dualmode member serves no clients."""
        address = self.listen_urls[0].removeprefix("http://")
        found = json.loads(_get(address, "/members/hashkv", b"{}"))
        if self.is_dualmode:
            auth_revision = json.loads(_get(address, "/dualmode/state"))["auth_revision"]
        else:
            auth_revision = self.metric("etcd_debugging_auth_revision")
        return found["header"]["revision"], found["hash"], auth_revision

    def is_leader(self):
        """Return whether the member leads. Unlike `Status`, this needs no login, and therefore no quorum."""
        return "\netcd_server_is_leader 1" in _get(f"127.0.0.1:{self.port}", "/metrics")

    def metric(self, name):
        """Return the value of an integer metric without labels."""
        return int(float(re.search(rf"^{name} (\S+)$", _get(f"127.0.0.1:{self.port}", "/metrics"), re.MULTILINE)[1]))

    def files(self):
        """Return the size and the time of the last change of each file."""
        found = {path: path.stat() for path in self.data_dir.rglob("*") if path.is_file()}
        return {str(path.relative_to(self.data_dir)): (stat.st_size, stat.st_mtime_ns) for path, stat in found.items()}


def _get(address, path, body=None):
    connection = http.client.HTTPConnection(address, timeout=CALL_TIMEOUT_SECONDS)
    try:
        connection.request("GET", path, body)
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else ""
    except (OSError, http.client.HTTPException):
        return ""
    finally:
        connection.close()
