"""The load that `DUALMODE_COMPILED=profiled` records: three members with mutual TLS on loopback, and their clients.

`hatch_build.py` runs this file with the instrumented modules on the import path. A member writes its profile when it
exits normally.
"""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import dualmode

COMMAND = (sys.executable, "-P", "-m", "dualmode")
MEMBERS = 3
#: The clients of each member, and the rounds of each client: first a light load, then one that forms batches.
PHASES = ((1, 200), (10, 30))
TIMEOUT_SECONDS = 120.0


def free_urls(count: int) -> list[str]:
    """Return URLs with different free ports on loopback."""
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"https://127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


def start_member(number: int, url: str, peer_urls: list[str], directory: Path) -> subprocess.Popen[bytes]:
    """Start a member that uses the certificates in `directory`."""
    cluster = ",".join(f"m{index}={peer_url}" for index, peer_url in enumerate(peer_urls))
    flags = [f"--name=m{number}", f"--data-dir=m{number}", f"--initial-cluster={cluster}", "--log-level=error"]
    flags += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    flags += [f"--listen-peer-urls={peer_urls[number]}", f"--initial-advertise-peer-urls={peer_urls[number]}"]
    for prefix, name in (("--", "server"), ("--peer-", "peer")):
        flags += [f"{prefix}cert-file={name}.pem", f"{prefix}key-file={name}-key.pem"]
        flags += [f"{prefix}trusted-ca-file=ca.pem", f"{prefix}client-cert-auth"]
    return subprocess.Popen([*COMMAND, "member", *flags], cwd=directory)  # noqa: S603


async def use(url: str, directory: Path, key: str, rounds: int) -> None:
    """Read, write, watch and renew a lease over one connection."""
    files = {"ca_file": "ca.pem", "cert_file": "client-root.pem", "key_file": "client-root-key.pem"}
    tls = {option: directory / name for option, name in files.items()}
    async with dualmode.AsyncClient(url, timeout=TIMEOUT_SECONDS, **tls) as etcd:  # type: ignore[arg-type]
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            with suppress(dualmode.EtcdError):  # The member is still starting.
                await etcd.get(key)
                break
            await asyncio.sleep(0.2)
        async with etcd.lease(3600) as lease, etcd.watch(key, previous=True) as watch:
            for number in range(rounds):
                written = await etcd.put(key, "small")
                unchanged = dualmode.Key(key).mod_revision == written.revision
                await etcd.transact(unchanged, [dualmode.Put(key, bytes(4096))], [dualmode.Get(key)])
                await etcd.get(key)
                await etcd.get_prefix("keys/", limit=10)
                await etcd.refresh_lease(lease)
                for _ in range(2):
                    await watch.next(TIMEOUT_SECONDS)
                if number % 10 == 0:
                    await etcd.delete(key)
                    await watch.next(TIMEOUT_SECONDS)


async def train(urls: list[str], directory: Path) -> None:
    """Run the clients of all phases."""
    for clients, rounds in PHASES:
        await asyncio.gather(*(use(url, directory, f"keys/{n}", rounds) for n, url in enumerate(urls * clients)))


def main() -> None:
    """Run the cluster under the load, and stop it."""
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        subprocess.run([*COMMAND, "certs", "create", f"--dir={name}"], check=True)  # noqa: S603
        urls = free_urls(2 * MEMBERS)
        for number in range(MEMBERS):
            member = start_member(number, urls[number], urls[MEMBERS:], Path(name))
            stack.callback(member.kill)
            stack.callback(member.wait, TIMEOUT_SECONDS)
            stack.callback(member.terminate)
        asyncio.run(train(urls[:MEMBERS], Path(name)))


if __name__ == "__main__":
    main()
