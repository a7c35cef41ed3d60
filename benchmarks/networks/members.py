"""Members on the hosts of a `Site`, with mutual TLS on both ports."""

from __future__ import annotations

import contextlib
import http.client
import json
import time
from collections.abc import Sequence
from typing import Any, Final

import click

from benchmarks.networks.site import Site, client_address, peer_address
from tests.harness.processes import ServerProcess
from tests.harness.programs import has_flag, member_command

_READY_SECONDS: Final = 300
#: A request for the key "a".
KEY: Final = {"key": "YQ=="}


class Member:
    """The member on `host` of a cluster of `size` members. It uses `port` and the next two ports."""

    def __init__(self, site: Site, program: str, host: int, size: int, port: int) -> None:
        self._site, self._host, self._context = site, host, site.tls.client_context()
        self._http_port = port + 1 if has_flag(program, "--listen-client-http-urls") else port
        self.url = f"https://{client_address(host)}:{port}"
        name, peer_urls = f"{size}-{port}-{host}", [f"https://{peer_address(n)}:{port + 2}" for n in range(size)]
        flags = [
            *(f"--name=m{host}", f"--data-dir={site.directory / name}"),
            *(f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"),
            *(f"--listen-peer-urls={peer_urls[host]}", f"--initial-advertise-peer-urls={peer_urls[host]}"),
            "--initial-cluster=" + ",".join(f"m{n}={url}" for n, url in enumerate(peer_urls)),
            *(*site.tls.server_flags(), *site.tls.peer_flags()),
        ]
        if self._http_port != port:
            flags.append(f"--listen-client-http-urls=https://{client_address(host)}:{self._http_port}")
        command = [*site.delays.command("disk"), *member_command(program), *flags]
        self.process = ServerProcess(name, command, site.directory, lambda: self.call("kv/range", KEY) is not None)

    def launch(self) -> None:
        """Start the member on its host, without waiting for it."""
        with self._site.on(self._host):
            self.process.launch()

    def call(self, path: str, request: dict[str, str], timeout_seconds: float = 2) -> Any:
        """Return the response of the JSON gateway, or None after any failure."""
        address = client_address(self._host), self._http_port
        connection = http.client.HTTPSConnection(*address, timeout=timeout_seconds, context=self._context)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("POST", f"/v3/{path}", json.dumps(request))
            response = connection.getresponse()
            return json.loads(response.read()) if response.status == 200 else None
        return None


def leader_first(members: Sequence[Member]) -> tuple[list[Member], int]:
    """Wait until all members serve linearizable reads. Return them with the leader first, and the Raft term."""
    deadline = time.monotonic() + _READY_SECONDS
    while time.monotonic() < deadline:
        for member in members:
            member.process.wait_ready(_READY_SECONDS)
        statuses = {member: member.call("maintenance/status", {}) for member in members}
        leaders = [
            member
            for member, status in statuses.items()
            if status and status.get("leader") == status["header"]["member_id"]
        ]
        if len(leaders) == 1:
            return sorted(members, key=lambda member: member not in leaders), int(statuses[leaders[0]]["raftTerm"])
        time.sleep(0.1)
    raise click.ClickException(f"no leader was elected in {_READY_SECONDS} s\n{members[0].process.describe()}")
