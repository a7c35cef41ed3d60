"""Each symptom of a running member reaches its observation, from which all findings are drawn."""

import hashlib
import os
from dataclasses import asdict, replace
from types import SimpleNamespace

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.config.settings import PrefixLimit
from dualmode.diagnosis.lasting import HEAVY_WRITES_BYTES, LEARNER_SECONDS
from dualmode.diagnosis.observation import Observation, ObservedPeer
from dualmode.member.diagnosis import running_member as module
from dualmode.member.diagnosis.running_member import RunningMember
from dualmode.member.replica.environment import Environment
from dualmode.peer.exit_notice import ExitNotice
from dualmode.peer.failures import Failure
from dualmode.peer.member import Member
from dualmode.runtime.conditions import Condition
from dualmode.runtime.metrics import Histogram
from dualmode.storage.engines import choice
from tests.member.harness import running_member, submit

CLUSTER = SimpleNamespace(token="token", unattended=None, initial_cluster={})
NOTICE = ExitNotice("m3", ("http://m3:1",), Failure("no data"), token_hash=hashlib.sha256(b"token").hexdigest())
REPORTED, FROM_CALLS = Condition("reported", "", ""), Condition("from calls", "", "")
NO_INODES = os.statvfs_result((1, 1, 100, 50, 50, 100, 0, 0, 0, 255))


class Altered:
    """A view of `original` in which the given attributes have other values."""

    def __init__(self, original, **values):
        vars(self).update(values, original=original)

    def __getattr__(self, name):
        return getattr(self.original, name)


@pytest.fixture
async def member(tmp_path, mock_clock, monkeypatch):
    """A leader with one key, whose syncs and blocked time are only those that a test records."""
    monkeypatch.setattr(module, "LOOP_MONITOR", SimpleNamespace(blocked_seconds=0.0))
    options = {"max_learners": 3, "heartbeat_seconds": 0.2, "prefix_limits": (PrefixLimit(b"app/", max_keys=4),)}
    async with running_member(tmp_path, quota_bytes=10**9, **options) as real:
        await real.announcer.publish("m1", ["http://m1:2"])
        await submit(real, pb.PutRequest(key=b"app/a"))
        log = Altered(real.log, sync_seconds=Histogram(real.log.sync_seconds.bounds))
        yield Altered(real, log=log, replica=Altered(real.replica), store=Altered(real.store))


def observing(member, memory_refusals=lambda: 0, calls=(), unlisted_exit=None):
    settings = SimpleNamespace(cluster=CLUSTER, member_dir=None, wal_dir=None)
    transport = SimpleNamespace(peers={}, runs_dualmode=lambda member_id: True, unlisted_exit=unlisted_exit)
    return RunningMember(
        settings, member, SimpleNamespace(transport=transport, handover_term=0), memory_refusals, calls
    )


def healthy(member, **symptoms):
    seen = Observation(
        "m1",
        has_joined=True,
        size_bytes=member.store.total_size,
        quota_bytes=10**9,
        uses_sqlite=member.store.backend.engine_name == choice.SQLITE,
        uncompacted_revisions=2,
        max_learners=3,
        heartbeat_seconds=0.2,
        prefix_shares=(0.25,),
    )
    return asdict(replace(seen, **symptoms))


@pytest.mark.parametrize("engine", [choice.SQLITE, choice.ROCKSDB])
async def test_a_healthy_member_shows_its_settings_and_its_store(member, engine):
    member.store.backend = Altered(member.store.backend, engine_name=engine)
    assert asdict(observing(member).added_to(Observation("m1"), {})) == healthy(member)


async def test_the_load_since_earlier_observations_is_shown(member, mock_clock):
    counters = member.replica.counters = SimpleNamespace(proposals_failed=0)
    member.log.sync_seconds.observe(3)
    running = observing(member, lambda: trio.current_time() >= 5 and counters.proposals_failed)
    running.added_to(Observation("m1"), {})
    for seconds in (0.001, 0.001, 0.5, 3):
        member.log.sync_seconds.observe(seconds)
    module.LOOP_MONITOR.blocked_seconds += 30
    member.store.total_size += HEAVY_WRITES_BYTES
    member.replica.node = Altered(member.replica.node, term=member.replica.node.term + 1)
    for seconds in (0, 5, 5):
        mock_clock.jump(seconds)
        counters.proposals_failed += 1
        seen = running.added_to(Observation("m1"), {})
    assert asdict(seen) == healthy(
        member,
        syncs=4,
        slow_syncs=2,
        stalled_syncs=1,
        blocked_share=0.5,
        minute_growth_bytes=HEAVY_WRITES_BYTES,
        has_heavy_writes=True,
        elections=1,
        failing_writes_seconds=10,
        memory_refusals_seconds=5,
    )


async def test_a_failing_disk_and_the_lack_of_a_leader_are_shown(member):
    member.resources = Altered(member.resources, environment=Environment(statvfs=lambda directory: NO_INODES))
    member.replica = Altered(
        member.replica, free_space=SimpleNamespace(has_space=False), is_cut_off_by_disk=True, has_leader=False
    )
    seen = observing(member).added_to(Observation("m1"), {})
    assert asdict(seen) == healthy(member, is_disk_full=True, lacks_inodes=True, is_disk_hung=True, lacks_leader=True)


async def test_a_learner_shows_what_it_knows_of_its_peers_and_its_clients(member, mock_clock):
    own_id = member.opened.member_id
    members = [Member(own_id, ("http://m1:1",), name="m1", is_learner=True), Member(7, ("http://m2:1",), name="m2")]
    member.state = Altered(member.state, membership=Altered(member.state.membership, members=lambda: members))
    member.replica = Altered(member.replica, conf_state=SimpleNamespace(voters=[7]), is_leader=False, is_learner=True)
    rows = {
        own_id: {"name": "m1", "token_group": 1},
        7: {"name": "m2", "token_group": 2, "fault": "timed out"},
    }
    running = observing(member, calls=[lambda now: [FROM_CALLS]], unlisted_exit=(NOTICE, 0))
    running.added_to(Observation("m1"), {})
    mock_clock.jump(LEARNER_SECONDS)
    assert asdict(running.added_to(Observation("m1", conditions=(REPORTED,)), rows)) == healthy(
        member,
        is_voter=False,
        ready_learners=(("m1", f"{own_id:x}"),),
        peers=(ObservedPeer("m2", error="timed out", member_id="7", peer_urls=("http://m2:1",)),),
        token_groups=(("m1",), ("m2",)),
        unlisted_exit=NOTICE,
        conditions=(REPORTED, FROM_CALLS),
    )
