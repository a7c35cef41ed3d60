"""Explain from Linux's /proc why a member on this machine does not accept connections.

A member that is out of file descriptors cannot report that to `ctl`, and if all members are, neither can its peers. The
kernel shows it to the member's user and to root. Anywhere else, nothing is found.
"""

from __future__ import annotations

import ipaddress
import os
import re
import socket
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from dualmode.diagnosis.findings import Finding, finding
from dualmode.edge.options import connection_limit
from dualmode.errors import StartError
from dualmode.runtime.frozen import frozen
from dualmode.runtime.problems import Problem
from dualmode.urls import parse_address

_PROC: Final = Path("/proc")
_RESOLVE_SECONDS: Final = 1.0
#: The kernel's TCP states ESTABLISHED and CLOSE_WAIT, in which a connection is open at the server's end.
_OPEN_STATES: Final = ("01", "08")
#: A connection has no inode until it is accepted.
_QUEUED: Final = "0"


@frozen
class _Connection:
    local_address: str
    remote_address: str
    inode: str


async def exhausted_descriptors(url: str) -> Finding | None:
    """Return a finding if a local process serves `url`, and leaves connections queued at its open file limit."""
    with suppress(OSError, ValueError, StartError), trio.move_on_after(_RESOLVE_SECONDS):
        target = parse_address(url)
        if target.is_unix:
            return None
        resolved = await trio.socket.getaddrinfo(target.socket_host, target.port, type=socket.SOCK_STREAM)
        if evidence := exhaustion({str(one[4][0]) for one in resolved}, target.port):
            remedy = "Stop the clients that leak connections, or raise the limit (ulimit -n, LimitNOFILE) and restart."
            return finding(Problem.DESCRIPTORS, "", f"At {url}: {evidence}.", remedy)
    return None


def exhaustion(addresses: set[str], port: int, proc: Path = _PROC) -> str:
    """Return the evidence that the process at `port` of one of `addresses` is at its limit, or an empty string."""
    connections = list(_connections(port, proc))
    if not any(one.inode == _QUEUED and one.local_address in addresses for one in connections):
        return ""
    clients = {f"socket:[{one.inode}]": one.remote_address for one in connections}
    for process in proc.glob("[0-9]*"):
        with suppress(OSError, StartError):  # It has exited, is another user's, or has too low a limit for a member.
            held = Counter(clients[file] for file in _open_files(process) if file in clients)
            if held and held.total() >= connection_limit(partial(_descriptor_limit, process)):
                [(client, count)] = held.most_common(1)
                return (
                    f"process {process.name} holds all {held.total():,} connections that its open file limit of "
                    f"{_descriptor_limit(process):,} allows, so new ones wait. {count:,} are from {client}"
                )
    return ""


def _connections(port: int, proc: Path) -> Iterator[_Connection]:
    for table in proc.glob("net/tcp*"):
        for fields in map(str.split, table.read_text().splitlines()[1:]):
            if fields[1].endswith(f":{port:04X}") and fields[3] in _OPEN_STATES:
                yield _Connection(_address(fields[1]), _address(fields[2]), fields[9])


def _address(field: str) -> str:
    """Decode the address of `ADDRESS:PORT`, which consists of hexadecimal 32-bit words in the machine's byte order."""
    words = re.findall(".{8}", field.partition(":")[0])
    address = ipaddress.ip_address(b"".join(int(word, 16).to_bytes(4, sys.byteorder) for word in words))
    return str(getattr(address, "ipv4_mapped", None) or address)


def _open_files(process: Path) -> Iterator[str]:
    for link in (process / "fd").iterdir():
        with suppress(FileNotFoundError):
            yield os.readlink(link)


def _descriptor_limit(process: Path) -> int:
    found = re.search(r"Max open files +(\d+)", (process / "limits").read_text())
    return int(found[1]) if found else sys.maxsize
