"""A fleet of clients with leases of 10 s and watches behind proxies. etcd has no proxy here, so it skips these."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from random import Random
from typing import Final

import dualmode
from tests.campaigns.comparison.events import failed
from tests.campaigns.comparison.outcomes import CallError
from tests.campaigns.comparison.site import Site
from tests.campaigns.comparison.timeouts import within
from tests.harness.cluster import ClusterMember
from tests.harness.processes import ServerProcess, free_port, is_listening
from tests.harness.servers import make_proxy

_TTL_SECONDS: Final = 10
_HEALTH_CHECK_SECONDS: Final = 2
_POLL_SECONDS: Final = 0.05


class _Session:
    """What one client has seen of its lease and its watch."""

    def __init__(self) -> None:
        self.renewed_at = 0.0
        self.version = 0
        self.is_closed = False
        #: The errors with which its streams have ended.
        self.endings: list[str] = []
        #: When the lease was lost; empty while it is alive.
        self.loss = ""

    async def follow_go(self, site: Site, targets: Sequence[str], user: str) -> None:
        with site.go_session(targets, user, site.prefix) as replies, site.outcome.recording():
            while not (self.loss and self.is_closed):
                word, _, detail = (await replies.receive()).decode().partition(" ")
                if word == "renewed":
                    self.renewed_at = time.monotonic()
                elif word == "version":
                    self._take_version(site, int(detail))
                elif word == "ended":
                    self.endings.append(detail)
                elif word == "lost":
                    self._lose()
                self.is_closed |= word == "closed"

    async def follow_python(self, site: Site, targets: Sequence[str], user: str) -> None:
        options = {"user": user, "password": f"{user}-password"} if user else {}
        if tls := site.cluster.tls:
            options |= {"ca_file": tls.authority, "cert_file": tls.client_certificate, "key_file": tls.client_key}

        async def watch() -> None:
            async with client.watch(site.prefix, from_revision=1) as events:
                async for event in events:
                    self._take_version(site, event.kv.version)

        urls = [f"{'https' if tls else 'http'}://{target}" for target in targets]
        async with dualmode.AsyncClient(*urls, **options) as client, asyncio.TaskGroup() as tasks:
            tasks.create_task(watch())
            lease = await client.lease(_TTL_SECONDS).grant()
            while lease.is_alive:
                self.renewed_at = time.monotonic() - (_TTL_SECONDS - lease.remaining_seconds)
                await asyncio.sleep(_POLL_SECONDS)
            self._lose()

    def _lose(self) -> None:
        self.loss = f"{time.monotonic() - self.renewed_at:.0f} s after its last renewal"

    def _take_version(self, site: Site, version: int) -> None:
        site.outcome.check(self.version in (0, version - 1), "Watch loses or repeats an event")
        self.version = version


class _Fleet:
    """Sessions that watch the step's prefix as a key."""

    def __init__(self, site: Site, size: int) -> None:
        self._site = site
        self.sessions = [_Session() for _ in range(size)]

    async def until_served(self, writer) -> tuple[float, float]:
        """Return the seconds until every live lease has been renewed, and until every open watch has seen a write."""
        site, began = self._site, time.monotonic()

        async def until(is_served: Callable[[_Session], bool], what: str) -> float:
            async with within(site.settings.timeout_seconds, what):
                while not all(map(is_served, self.sessions)):  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_SECONDS)
            return time.monotonic() - began

        async def write() -> float:
            put = await site.retried("writes do not resume", writer.call, "Put", key=site.prefix, prev_kv=True)
            return await until(lambda one: one.is_closed or one.version > put.prev_kv.version, "Watch")

        return await asyncio.gather(until(lambda one: one.loss or one.renewed_at > began, "LeaseKeepAlive"), write())

    def check(self) -> None:
        """Record the leases and watches that are gone."""
        for session in self.sessions:
            self._site.outcome.check(not session.loss, "a lease is lost", session.loss)
            self._site.outcome.check(not session.is_closed, "a watch is closed")


@asynccontextmanager
async def _fleet(site: Site, library: str, size: int, targets: Sequence[str]) -> AsyncIterator[_Fleet]:
    """Run clients with a user each. They start one after another, so that their renewals are spread evenly."""
    users = [f"user{site.prefix.decode()}{number}" if site.settings.tokens else "" for number in range(size)]
    for user in filter(None, users):
        await asyncio.to_thread(site.cluster.add_user, user, site.prefix)
    fleet, tasks = _Fleet(site, size), []
    try:
        for session, user in zip(fleet.sessions, users, strict=True):
            follow = {"go": session.follow_go, "python": session.follow_python}[library]
            tasks.append(asyncio.create_task(follow(site, targets, user)))
            await asyncio.sleep(_TTL_SECONDS / 3 / size)
        await fleet.until_served(await site.direct(site.members[0]))
        yield fleet
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        fleet.check()
        for task in tasks:
            if not task.cancelled():
                task.result()


def _fail(site: Site, member: ClusterMember, fault: str, until: ExitStack) -> None:
    if fault == "freeze" and site.settings.etcd_members:
        # An etcd leader that wakes up can revoke the leases that its successor has renewed, with or without a proxy.
        member.signal(signal.SIGSTOP)
        until.callback(site.launch, member)
        until.callback(site.kill, member)
    else:
        until.enter_context(failed(site, member, fault))


async def minority_failures(site: Site, faults: str, count: int = 1, applications: int = 20, seed: int = 0) -> None:
    """Fail a minority `count` times under Go clients, none of whose streams may end.

    The minority usually includes the proxy's member or the leader. `faults` lists `kill,freeze,partition` or some.
    """
    if not site.has_http_proxy:
        return
    rng, longest_seconds = Random(seed), 0.0
    async with _fleet(site, "go", applications, site.targets("go")) as fleet:
        writers = {member.name: await site.direct(member) for member in site.members}
        for _ in range(count):
            important = [member for member in site.members if await site.metric(member, "etcd_server_is_leader")]
            important.append(await site.member_in_use())
            weights = [len(site.members) * important.count(member) + 1 for member in site.members]
            victims = {member.name: member for member in rng.choices(site.members, weights, k=len(site.members) // 2)}
            plan = {name: rng.choice(faults.split(",")) for name in victims}
            await asyncio.sleep(rng.uniform(0, _HEALTH_CHECK_SECONDS))
            with ExitStack() as failures:
                for member in victims.values():
                    _fail(site, member, plan[member.name], failures)
                writer = next(writer for name, writer in writers.items() if name not in victims)
                longest_seconds = max(longest_seconds, (await fleet.until_served(writer))[0])
            await site.wait_until_serving(*victims.values())
            for session in fleet.sessions:
                while session.endings:
                    site.outcome.check(False, "a stream ends", session.endings.pop())
            if any(session.loss for session in fleet.sessions):
                raise CallError("the failures end early", f"after {', '.join(map(' '.join, plan.items()))}")
    site.outcome.notes.append(f"every lease was renewed within {longest_seconds:.1f} s of a failure")


async def cut_off_proxy(site: Site, library: str, faults: str, applications: int = 20) -> None:
    """Cut one of two proxies off from the cluster, by a link that fails with `freeze` or `kill`."""
    if not site.has_http_proxy:
        return
    directory, tls, port = site.cluster.directory, site.cluster.tls, free_port()
    flags = ("--mode=tcp", f"--listen-addr=127.0.0.1:{port}", f"--endpoints={site.cluster.endpoints()}")
    link = ServerProcess("link", [*site.program.command, "proxy", *flags], directory, partial(is_listening, port))
    endpoint, flags = f"{'https' if tls else 'http'}://127.0.0.1:{port}", tls.client_flags() if tls else ()
    proxy = make_proxy(directory, endpoint, tls, f"cut-off-{port}", flags, program=site.program.command)
    for process in (link, proxy.process):
        await asyncio.to_thread(process.start)
        site.stack.callback(process.kill)
    async with _fleet(site, library, applications, [proxy.target, *site.targets("go")]) as fleet:
        writer = await site.direct(site.members[0])
        os.kill(link.pid, {"freeze": signal.SIGSTOP, "kill": signal.SIGKILL}[faults])
        leases_seconds, watches_seconds = await fleet.until_served(writer)
    site.outcome.notes.append(f"leases move within {leases_seconds:.1f} s, and watches within {watches_seconds:.1f} s")


FLEET_EVENTS: Final = {function.__name__: function for function in (minority_failures, cut_off_proxy)}
