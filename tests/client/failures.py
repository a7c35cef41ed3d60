"""Does: clients over three members that fail in turn: `python -m tests.client.failures --seconds 300`.

Members are killed, frozen and cut off one after the other while keys are written, three clients (one of each kind)
watch them, and four threads fight for a lock. At the end each watch must have told the whole history, every event once,
and no two threads may have held the lock at one time.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import threading
import time
from collections.abc import Callable
from functools import partial

import trio

import dualmode

DONE = "done"
_LOG_LETTERS = 10_000


class Contest:
    """Who holds the lock, as the holders know it."""

    def __init__(self) -> None:
        self._inside: list[dualmode.Lock | dualmode.AsyncLock] = []
        self._mutex = threading.Lock()
        self.turns = self.overlaps = self.lost = 0

    def enter(self, place: dualmode.Lock | dualmode.AsyncLock) -> None:
        with self._mutex:
            self.turns += 1
            self.overlaps += any(other.is_held for other in self._inside) and place.is_held
            self._inside.append(place)

    def leave(self, place: dualmode.Lock | dualmode.AsyncLock) -> None:
        with self._mutex:
            self._inside.remove(place)
            self.lost += not place.is_held


def fail_in_turn(cluster: dualmode.Cluster, until: float) -> int:
    """Gives how often a member failed."""
    count = 0
    while time.monotonic() < until:
        member = cluster.leader if count % 2 else cluster.members[count % 3]
        way = count % 4
        if way < 2:
            member.kill()
        elif way == 2:
            member.freeze()
        else:
            cluster.isolate(member)
        time.sleep(2)
        member.thaw()
        cluster.heal()
        cluster.start()
        count += 1
        time.sleep(1)
    return count


def write(cluster: dualmode.Cluster, until: float, written: list[str]) -> None:
    number = 0
    with cluster.client(timeout=5) as etcd:
        while time.monotonic() < until:
            number += 1
            try:
                etcd.put(f"history/{number}", str(number))
                written.append(f"history/{number}")
            except dualmode.EtcdError:
                continue  # it may have been written or not: the history says so
            time.sleep(0.005)


def fight(cluster: dualmode.Cluster, until: float, contest: Contest) -> None:
    with cluster.client(timeout=5) as etcd:
        while time.monotonic() < until:
            try:
                with etcd.lock("contest", ttl=3, timeout=20) as place:
                    contest.enter(place)
                    left = time.monotonic() + 0.1
                    while place.is_held and time.monotonic() < left:
                        time.sleep(0.002)
                    contest.leave(place)
            except (dualmode.EtcdError, TimeoutError):
                continue


Seen = list[tuple[int, str]]


def watch(cluster: dualmode.Cluster, seen: Seen) -> None:
    with cluster.client() as etcd:
        for event in etcd.watch("history/", prefix=True, from_revision=1):
            seen.append((event.revision, event.name))
            if event.text == DONE:
                return


async def watch_async(cluster: dualmode.Cluster, seen: Seen) -> None:
    async with cluster.async_client() as etcd:
        async for event in etcd.watch("history/", prefix=True, from_revision=1):
            seen.append((event.revision, event.name))
            if event.text == DONE:
                return


def run(seconds: float) -> int:
    """Gives the exit code."""
    written: list[str] = []
    contest = Contest()
    views: dict[str, Seen] = {"blocking": [], "asyncio": [], "trio": []}
    with dualmode.Cluster() as cluster:
        until = time.monotonic() + seconds
        work: list[Callable[[], object]] = [
            partial(write, cluster, until, written),
            *(partial(fight, cluster, until, contest) for _ in range(4)),
            partial(watch, cluster, views["blocking"]),
            lambda: asyncio.run(watch_async(cluster, views["asyncio"])),
            lambda: trio.run(watch_async, cluster, views["trio"]),
        ]
        threads = [threading.Thread(target=one, daemon=True) for one in work]
        for thread in threads:
            thread.start()
        try:
            failures = fail_in_turn(cluster, until)
        except dualmode.StartError:
            for member in cluster.members:
                print(f"--- {member.name}\n{member.log()[-_LOG_LETTERS:]}", file=sys.stderr)
            raise
        for thread in threads[:5]:
            thread.join(60)
        with cluster.leader.client() as etcd:
            etcd.put("history/end", DONE)
            history = [(one.mod_revision, one.name) for one in etcd.get_prefix("history/")]
        for thread in threads[5:]:
            thread.join(60)
    history.sort()
    faults = contest.overlaps + len(set(written) - {name for _, name in history})
    print(f"{failures} failures, {len(written)} writes acknowledged, {len(history)} in the history")
    print(f"lock: {contest.turns} turns, {contest.lost} lost while held, {contest.overlaps} held twice")
    for name, seen in views.items():
        missing, doubled = len(set(history) - set(seen)), len(seen) - len(set(seen))
        in_order = seen == sorted(seen)
        faults += missing + doubled + (not in_order)
        print(f"{name} watch: {len(seen)} events, {missing} missing, {doubled} doubled, in order: {in_order}")
    return min(faults, 1)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=60)
    sys.exit(run(parser.parse_args().seconds))
