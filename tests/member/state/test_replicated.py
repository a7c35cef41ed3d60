"""After a snapshot, the replicated state equals that of a member which has just started on the same store."""

from collections.abc import Iterator
from copy import copy
from pathlib import Path
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.edge.flusher import Flusher
from dualmode.member.server import MemberServer
from dualmode.member.snapshots.receiver import make_incoming
from dualmode.member.state.alarms import NOSPACE
from dualmode.member.state.doubts import USERS
from dualmode.member.state.missing_checks import RANGES
from dualmode.member.state.replicated import ReplicatedState
from dualmode.raft import HardState, Ready
from dualmode.storage.mvcc.store import Store
from tests.member.harness import running_member, submit
from tests.member.snapshots.sending import make_snapshot, with_index

pytestmark = pytest.mark.plain  # Compiled classes hide their attributes.


def values(thing: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[tuple[Any, ...], str]]:
    """Yield the path and the text of every value that can be reached from `thing`, outside the store."""
    if isinstance(thing, dict):
        for key, value in thing.items():
            yield from values(value, (*path, key))
    elif isinstance(thing, Iterator):
        yield path, repr(list(copy(thing)))
    elif not type(thing).__module__.startswith("dualmode."):
        if not callable(thing):
            yield path, repr(thing)
    elif not isinstance(thing, Store):
        for name in getattr(thing, "__slots__", None) or vars(thing):
            yield from values(getattr(thing, name), (*path, name))


def values_at_a_start(member: MemberServer) -> dict[tuple[Any, ...], str]:
    return dict(values(MemberServer(member.settings, member.opened, Flusher()).state))


def change_in_batch(state: ReplicatedState) -> None:
    state.membership.set_cluster_version("3.6.0")
    state.downgrade.set(True, "3.5.0")
    state.missing_checks.set(RANGES)


async def test_a_snapshot_reloads_every_part(tmp_path: Path) -> None:
    file = tmp_path / "db"
    async with running_member(tmp_path / "sender") as sender:
        await submit(sender, pb.LeaseGrantRequest(ID=7, TTL=600))
        await submit(sender, pb.AuthRoleAddRequest(name="app"))
    async with running_member(tmp_path / "sender") as sender:  # The restart begins a later term.
        await submit(sender, pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=NOSPACE))
        sender.replica.applying.in_batch(lambda store: change_in_batch(sender.state))
        snapshot = with_index(await make_snapshot(sender, file), 1000).snapshot
    assert snapshot is not None

    async with running_member(tmp_path / "receiver") as member:
        member.replica.applying.in_batch(lambda store: member.state.doubts.add(USERS))  # A snapshot has none.
        before = values_at_a_start(member)
        make_incoming(tmp_path / "receiver" / "member", snapshot, file)
        await member.replica.install(Ready(hard_state=HardState(term=3, commit=1000)), snapshot)
        found, after = dict(values(member.state)), values_at_a_start(member)

    changed = {path: after.get(path) for path in before | after if before.get(path) != after.get(path)}
    unchanged_parts = vars(member.state).keys() - {path[0] for path in changed}
    assert unchanged_parts == {"store"}, "the snapshot must change every part, or a stale one would go unnoticed"
    assert {path: found.get(path) for path in changed} == changed
