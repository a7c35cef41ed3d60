"""Run three members and a proxy with mutual TLS in a network namespace that has no IPv4 address.

The arguments are the pattern of the members' hosts, and "manual" or "unattended". It fails if any client cannot write.
"""

from __future__ import annotations

import asyncio
import ssl
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import trio
import trustme

import dualmode
from dualmode.urls import parse_url
from tests.edge.certificates import write_pair
from tests.harness.namespaces import require_own_namespaces
from tests.harness.processes import is_http_ok
from tests.harness.servers import DUALMODE
from tests.harness.waiting import eventually
from tests.system.interop.address_forms import running

SERVER_FLAGS = ("cert-file=cert.pem", "key-file=key.pem", "trusted-ca-file=ca.pem", "client-cert-auth")
CLIENT_FLAGS = ("--cacert=ca.pem", "--cert=cert.pem", "--key=key.pem")
CLIENT_OPTIONS = {"ca_file": "ca.pem", "cert_file": "cert.pem", "key_file": "key.pem", "timeout": 60}


def prepare(addresses: list[str]) -> None:
    """Make `addresses` the only ones apart from ::1, and issue a certificate for them."""
    require_own_namespaces()
    subprocess.run(["ip", "-4", "address", "flush", "dev", "lo"], check=True)
    for address in addresses:
        subprocess.run(["ip", "address", "add", f"{address}/64", "dev", "lo", "nodad"], check=True)
    ca = trustme.CA()
    ca.cert_pem.write_to_path("ca.pem")
    write_pair(ca.issue_cert(*addresses), "cert.pem", "key.pem")


def member_flags(number: int, hosts: list[str], mode: str) -> list[str]:
    origin = f"https://{hosts[number]}"
    peers = ",".join(f"m{position}=https://{host}:2380" for position, host in enumerate(hosts))
    unattended = [f"--cluster-hosts={','.join(hosts)}", "--cluster-size=3"]
    return [
        f"--name=m{number}",
        *(f"--{option}-client-urls={origin}:2379" for option in ("listen", "advertise")),
        *(f"--{option}-peer-urls={origin}:2380" for option in ("listen", "initial-advertise")),
        *([f"--initial-cluster={peers}"] if mode == "manual" else unattended),
        *(f"--{prefix}{flag}" for prefix in ("", "peer-") for flag in SERVER_FLAGS),
    ]


async def put(url: str) -> None:
    async with dualmode.AsyncClient(url, **CLIENT_OPTIONS) as client:
        await client.put("key", url)


def main(pattern: str, mode: str) -> None:
    *hosts, proxy = (f"[{pattern.format(number)}]" for number in range(1, 5))
    urls = [f"https://{host}:2379" for host in (*hosts, proxy)]
    prepare([parse_url(url).host.partition("%")[0] for url in urls])
    context = ssl.create_default_context(cafile="ca.pem")
    context.check_hostname = False  # The standard library takes an address with a zone for a name.
    context.load_cert_chain("cert.pem", "key.pem")
    with ExitStack() as stack:
        stack.callback(lambda: print(Path("programs.log").read_text()[-6000:], file=sys.stderr))
        for number in range(3):
            stack.enter_context(running(*DUALMODE, "member", *member_flags(number, hosts, mode)))
        flags = f"--endpoints={','.join(urls[:3])}", f"--listen-client-urls={urls[3]}", *CLIENT_FLAGS
        stack.enter_context(running(*DUALMODE, "proxy", *flags, *(f"--{flag}" for flag in SERVER_FLAGS)))
        for url in urls:
            eventually(partial(is_http_ok, parse_url(url).socket_host, 2379, "/health", context), f"{url} is healthy")
        with dualmode.Client(urls[3], **CLIENT_OPTIONS) as client:
            client.put("key", "value")
        trio.run(put, urls[3])
        asyncio.run(put(urls[3]))
        subprocess.run([*DUALMODE, "ctl", f"--endpoints={urls[0]}", *CLIENT_FLAGS, "member", "list"], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
