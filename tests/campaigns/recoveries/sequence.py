"""One seed: an operator's random actions on one cluster, with the checks after each."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import combinations, count
from random import Random

import grpc

from tests.campaigns.recoveries.backups import CHOSEN, Backups
from tests.campaigns.recoveries.clients import Clients, Violation
from tests.campaigns.recoveries.hosts import FORCE, LAYOUTS, consent_flags, make_hosts, manual_flags, run_command
from tests.harness.grpc_client import Client
from tests.harness.waiting import NotInTimeError, eventually

STEPS = 9
#: How long members get to serve or exit. Waiting may be right, and a member that is slower is checked at a later step.
_SETTLE_SECONDS = 2.0
#: How long an action that must succeed, or a second cluster that must stop, may take.
_LONG_SECONDS = 30.0
_CALL_SECONDS = 1.0
#: The key that every survivor has, and no wiped member.
_FIRST = b"first"


@dataclass
class Result:
    seed: int
    steps: list[str] = field(default_factory=list)
    #: How often each action ran, and how many checks found a serving cluster.
    counts: Counter = field(default_factory=Counter)
    violation: str = ""


class Operator:
    """The actions, each of which returns its description, or None if it is impossible or left out (see the README)."""

    def __init__(self, rng, directory, has_online_restore):
        self.layout = rng.choice(LAYOUTS)
        self.hosts = make_hosts(self.layout, directory)
        self.backups = Backups(directory)
        self._rng = rng
        self._directory = directory
        self._has_online_restore = has_online_restore
        self._clients = defaultdict(Clients)
        self._numbers = count()
        #: The hosts whose data was wiped, or replaced by a copy, and has not served since.
        self._wiped, self._rolled_back = set(), set()
        #: The hosts whose data, and whose copy, is known to list another voter.
        self._has_peers, self._has_usable_copy = set(), set()
        #: Whether the last recovery was meant to give up writes.
        self._has_chosen = False

    # --- Checks ------------------------------------------------------------------------------------------------

    def _call(self, host, method, timeout_seconds=_CALL_SECONDS, **fields):
        """Return the response of a member, or None."""
        with suppress(grpc.RpcError), Client(host.target, timeout_seconds=timeout_seconds) as client:
            return client(method, **fields) if host.is_running else None
        return None

    def _is_ready(self, host):
        return host.is_running and "ready to serve client requests" in host.log

    def serving(self):
        """Return the hosts that respond to a linearizable read."""
        return [host for host in self.hosts if self._is_ready(host) and self._call(host, "Range", key=_FIRST)]

    def _settle(self, seconds=_SETTLE_SECONDS):
        with suppress(NotInTimeError):
            eventually(lambda: self.serving() == [one for one in self.hosts if one.is_running], "service", seconds)

    def check(self):
        """Let the clients use every serving member, and return the names of those. Raises `Violation`."""
        try:
            eventually(self._has_one_cluster_per_id, "one cluster", _LONG_SECONDS / 3, 0.2)
        except NotInTimeError:
            raise Violation(f"two serving clusters share an ID: {[host.name for host in self.serving()]}") from None
        serving = self.serving()
        for host in serving:
            with suppress(grpc.RpcError), Client(host.target, timeout_seconds=_CALL_SECONDS) as client:
                self._use(host, client)
        return [host.name for host in serving]

    def _use(self, host, client):
        first = client.Range(key=_FIRST)
        clients = self._clients[first.header.cluster_id]
        self._wiped.discard(host.name)
        self._rolled_back.discard(host.name)
        if sum(not one.isLearner for one in client.MemberList().members) > 1:
            self._has_peers.add(host.name)
        else:
            self._has_peers.discard(host.name)
        if clients.has_jumped(first.header.revision):
            clients.check_recovery(first.header.revision)
            if first.kvs and self._has_chosen:
                clients.put(client, CHOSEN + b"%d" % next(self._numbers))
        clients.swap(client)
        clients.resume_watch(client, clients.put(client, b"key/%d" % next(self._numbers)))

    def _has_one_cluster_per_id(self):
        lists = {host.name: self._call(host, "MemberList") for host in self.serving()}
        for one, other in combinations([host for host in self.hosts if lists.get(host.name)], 2):
            if lists[one.name].header.cluster_id != lists[other.name].header.cluster_id:
                continue
            key = b"probe/%d" % next(self._numbers)
            if self._call(one, "Put", key=key) and (read := self._call(other, "Range", key=key)) and not read.kvs:
                return False
        return True

    # --- Actions -----------------------------------------------------------------------------------------------

    def found(self):
        first, *others = self.hosts
        for host in [first] if self.layout == "grown" else self.hosts:
            host.start()
        eventually(lambda: self._is_ready(first) and self._call(first, "Put", key=_FIRST), "a first write")
        for host in others if self.layout == "grown" else ():
            self._join(host, first)
        eventually(lambda: len(self.serving()) == len(self.hosts), "all members serve")
        self.check()
        self.backups.take(first)
        return f"found the cluster: {self.layout}"

    def _pick(self, condition):
        hosts = [host for host in self.hosts if condition(host)]
        return self._rng.choice(hosts) if hosts else None

    def _stop(self, hosts):
        for host in hosts:
            host.stop(is_killed=self._rng.random() < 0.7)
        if sum(host.is_running for host in self.hosts) > 1:
            self._settle()  # They may have to elect a leader.

    def _start(self, hosts):
        started = []
        for host in hosts:
            if not host.is_running and self._may_start(host):
                host.start()
                started.append(host.name)
        self._settle()
        return ", ".join(started)

    def _may_start(self, host):
        """Return False if no program could know that starting this member is wrong."""
        running = [one for one in self.hosts if one.is_running]
        if self.layout == "unattended":
            return not (host.name in self._wiped and self._rolled_back)
        lists_only_itself = host.cluster_flags == manual_flags([host], "new")
        if host.name not in self._wiped:
            # A sole voter that has no address of the others cannot find a cluster that was forced without it.
            is_blind = host.name not in self._has_peers and host.name not in self._rolled_back
            return not (is_blind and any(one.peer_url not in host.cluster_flags[0] for one in running))
        if lists_only_itself:
            lists = [self._call(one, "MemberList") for one in self.serving()]
            urls = [url for listed in lists if listed for member in listed.members for url in member.peerURLs]
            return host.peer_url in urls and not self._rolled_back
        return not self._rolled_back and not any(one.name in self._wiped for one in running)

    def stop_one(self):
        if host := self._pick(lambda one: one.is_running):
            self._stop([host])
            return f"stop {host.name}"
        return None

    def start_all(self):
        hosts = self._rng.sample(self.hosts, len(self.hosts))
        return (started := self._start(hosts[: self._rng.choice([2, 3, 3])])) and f"start {started}"

    def wipe(self):
        if not (host := self._pick(lambda one: one.has_data)):
            return None
        self._stop(self.hosts if self._rng.random() < 0.3 else [host])
        host.wipe()
        self._wiped.add(host.name)
        self._rolled_back.discard(host.name)
        self._has_peers.discard(host.name)
        return f"wipe {host.name}, and start {self._start([host]) or 'nothing'}"

    def copy(self):
        if not (host := self._pick(lambda one: one.name in self._has_peers and one.name not in self._rolled_back)):
            return None
        self._stop([host])
        host.save_copy()
        self._has_usable_copy.add(host.name)
        self._start([host])
        lagging = self._pick(lambda one: one is not host and one.is_running)
        self._stop([lagging] if lagging and len(self.hosts) > 2 else [])
        return f"copy {host.name}" + (f", and stop {lagging.name}" if lagging and not lagging.is_running else "")

    def put_copy_back(self):
        host = self._pick(lambda one: one.name in self._has_usable_copy)
        if host is None or (self._wiped | self._rolled_back) - {host.name}:
            return None
        were_stopped = [one for one in self.hosts if not one.is_running and one is not host]
        self._stop(self.hosts if self._rng.random() < 0.6 else [host])
        host.put_copy_back()
        self._wiped.discard(host.name)
        self._rolled_back.add(host.name)
        self._has_peers.add(host.name)
        return f"put the copy of {host.name} back, and start {self._start([host, *were_stopped])}"

    def force(self):
        wiped = self._pick(lambda one: one.has_data and one.name in self._wiped)
        host = wiped if wiped and self._rng.random() < 0.7 else self._pick(lambda one: one.has_data)
        if host is None:
            return None
        stopped = self.hosts if self._rng.random() < 0.8 else [host]
        self._stop(stopped)
        if not self._may_start(host):
            return f"stop {', '.join(one.name for one in stopped)}"
        host.has_force_flag, self._has_chosen = True, True
        self._has_peers.discard(host.name)
        host.start()
        outcomes = ("ready to serve", f"refusing {FORCE}", f"ignoring {FORCE}", "waiting to start")
        eventually(lambda: not host.is_running or any(text in host.log for text in outcomes), "forcing", _LONG_SECONDS)
        self._settle()
        host.has_force_flag = self._rng.random() < 0.2
        left = ", and leave the flag" if host.has_force_flag else ""
        return f"stop {', '.join(one.name for one in stopped)}, force {host.name}{left}"

    def rejoin(self):
        serving, host = self.serving(), self._pick(lambda one: not one.is_running)
        if not (serving and host) or self.layout == "unattended":
            return None
        return f"add {host.name} again" if self._join(host, serving[0]) else f"try to add {host.name} again"

    def _join(self, host, via):
        listed = self._call(via, "MemberList")
        for member in listed.members if listed else ():
            if host.peer_url in member.peerURLs:
                self._call(via, "MemberRemove", ID=member.ID)
        # An addition that is applied after its timeout leaves a sole member without a quorum.
        if not (added := self._call(via, "MemberAdd", _LONG_SECONDS, peerURLs=[host.peer_url])):
            return False
        urls = {url for member in added.members for url in member.peerURLs}
        host.wipe()
        self._wiped.add(host.name)
        self._rolled_back.discard(host.name)
        host.has_force_flag = False
        host.cluster_flags = manual_flags([one for one in self.hosts if one.peer_url in urls], "existing")
        host.start()
        self._settle(_LONG_SECONDS / 3)
        return True

    def back_up(self):
        serving = self.serving()
        return serving and f"back up {(host := self._rng.choice(serving)).name}: {self.backups.take(host)}"

    def restore(self):
        """Restore the newest or an earlier backup into the running cluster."""
        if not (self._has_online_restore and (serving := self.serving())):
            return None
        point = self._rng.choice([None, *sorted(self.backups.keys_by_name)[:2]])
        flags = (f"--endpoints={serving[0].target}", "--reserve-bytes=0", "--wait=5s", "--apply", "--again")
        self._has_chosen = point is not None
        status, _ = run_command(
            self._directory, "restore", self.backups.location / (point or ""), *flags, *consent_flags()
        )
        return f"restore {point or 'the newest backup'} through {serving[0].name}: status {status}"

    def restore_offline(self):
        """Restore the newest backup as the first member, and keep the other members' data."""
        host = self.hosts[0]
        if self.layout != "grown":  # Only there does a restored member keep the cluster's ID.
            return None
        self._stop(self.hosts)
        restored = self._directory / "restored"
        own = (f"--initial-cluster={host.name}={host.peer_url}", f"--initial-advertise-peer-urls={host.peer_url}")
        arguments = ("backup", "restore", self.backups.location, f"--name={host.name}", f"--data-dir={restored}", *own)
        if run_command(self._directory, *arguments)[0]:
            return "stop all, and fail to restore"
        for one in (host, self.hosts[self._rng.choice([1, 2])]):  # The one that is left has no quorum.
            one.wipe()
            self._has_peers.discard(one.name)
            self._rolled_back.discard(one.name)
            self._wiped.add(one.name)
        restored.rename(host.data_dir)
        self._wiped.discard(host.name)
        self._has_usable_copy.clear()
        host.has_force_flag = self._has_chosen = False
        host.start()
        self._settle(_LONG_SECONDS)
        return f"stop all, and restore {host.name} alone"


_WEIGHTS = {
    Operator.stop_one: 2,
    Operator.start_all: 4,
    Operator.wipe: 3,
    Operator.copy: 3,
    Operator.put_copy_back: 8,
    Operator.force: 4,
    Operator.rejoin: 3,
    Operator.back_up: 4,
    Operator.restore: 3,
    Operator.restore_offline: 2,
}


def run_sequence(seed, directory, has_online_restore=True):
    """Run the actions of `seed` in the new `directory`, and return the result."""
    directory.mkdir()
    rng, result, began = Random(seed), Result(seed), time.monotonic()
    operator = Operator(rng, directory, has_online_restore)
    try:
        result.steps.append(operator.found())
        while len(result.steps) <= STEPS:
            [action] = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
            result.steps.append(f"{action.__name__}...")
            if not (description := action(operator)):
                result.steps.pop()
                continue
            result.steps[-1] = f"{time.monotonic() - began:5.1f} s  {description}"
            serving = operator.check()
            result.steps[-1] += f"; serving: {', '.join(serving) or 'none'}"
            result.counts.update([action.__name__, *(["served"] if serving else [])])
    except (Violation, NotInTimeError) as error:
        result.violation = str(error)
    finally:
        for host in operator.hosts:
            host.stop()
    return result
