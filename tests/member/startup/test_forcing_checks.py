"""A manual member refuses --force-new-cluster while the running members have writes that it would lose."""

from __future__ import annotations

import shutil
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.errors import PeerError, StartError
from dualmode.member.directory import origin_record
from dualmode.member.directory.data_dir_record import new_record, write_record
from dualmode.member.startup.forcing import is_flag_pending, set_flag_used
from dualmode.member.startup.forcing_checks import find_refusal, refuse_if_clone, refuse_if_harmful
from dualmode.member.startup.hosts import Hosts
from dualmode.raft.log_end import LogEnd
from dualmode.urls import parse_url
from tests.member.directory.creation_times import needs_creation_times, wait_for_later_creation_times
from tests.member.startup.fake_peers import Peers, etcd
from tests.member.startup.reports import members, restarting_report, running_report


async def is_refused(data_dir, peers: Peers, voters: int = 3, **own_fields) -> bool:
    (data_dir / "member").mkdir(exist_ok=True)
    settings = load("member", [f"--data-dir={data_dir}", "--force-new-cluster"], {}).settings(Mode.MEMBER)
    with trio.fail_after(15):
        await refuse_if_harmful(settings, restarting_report(0, voters, size=0, **own_fields), peers)
    return not is_flag_pending(settings)


#: m2 has been replaced by m3 while m0 was down.
REPLACED = tuple(members(4)[number] for number in (0, 1, 3))


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        pytest.param([], False, id="no response"),
        pytest.param([running_report(1), running_report(2)], True, id="a quorum during an election"),
        pytest.param([running_report(1, has_leader=True)], True, id="a follower of a leader that is out of reach"),
        pytest.param([running_report(1)], False, id="a survivor with the same log"),
        pytest.param([running_report(1, log_end=LogEnd(2, 51))], True, id="a survivor with a longer log"),
        pytest.param([running_report(one, cluster_id=8, has_leader=True) for one in (1, 2)], False, id="strangers"),
        pytest.param([running_report(one, members=REPLACED) for one in (1, 3)], True, id="an unknown member"),
        pytest.param([etcd(1), etcd(2)], True, id="a quorum of etcd members"),
        pytest.param([etcd(1), running_report(2)], True, id="a mixed quorum"),
        pytest.param([etcd(1, has_leader=True)], True, id="an etcd member with a leader"),
        pytest.param([etcd(1)], False, id="an etcd survivor"),
    ],
)
async def test_the_flag_is_refused_only_on_evidence(tmp_path, autojump_clock, reports, expected):
    assert await is_refused(tmp_path, Peers(reports)) is expected


#: The member list of the cluster from before a restore, in which m0 has published its client URL.
PUBLISHED = (replace(members(3)[0], client_urls=("http://m0:2379",)), *members(3)[1:])


class SlowPeers(Peers):
    """Peers that take a second to respond."""

    async def get_optional(self, *arguments):
        await trio.sleep(1)
        return await super().get_optional(*arguments)


@pytest.mark.parametrize(
    ("is_fresh", "reports", "expected"),
    [
        pytest.param(True, [restarting_report(2)], True, id="a peer that was restored too"),
        pytest.param(True, [etcd(1)], True, id="an etcd member that was restored too"),
        pytest.param(True, [], False, id="no response"),
        pytest.param(True, [restarting_report(0)], False, id="only the member itself"),
        pytest.param(True, [running_report(1, members=PUBLISHED)], False, id="a survivor of the lost cluster"),
        pytest.param(True, [restarting_report(1, cluster_id=8)], False, id="another cluster"),
        pytest.param(False, [restarting_report(1)], False, id="not the first start after the restore"),
    ],
)
async def test_the_flag_is_refused_if_a_peer_was_restored_too(tmp_path, autojump_clock, is_fresh, reports, expected):
    settings = load("member", [f"--data-dir={tmp_path}", "--force-new-cluster"], {}).settings(Mode.MEMBER)
    settings.member_dir.mkdir()
    write_record(settings.member_dir, new_record(5, is_fresh))
    with trio.fail_after(15):
        await refuse_if_harmful(settings, restarting_report(0, size=0), SlowPeers(reports))
    assert is_flag_pending(settings) is not expected


class LatePeers(Peers):
    """Peers that refuse connections for the first 2 seconds, except m2, which accepts them and never responds."""

    def __init__(self, reports):
        super().__init__(reports)
        self._started_at = trio.current_time() + 2

    async def get_optional(self, url, *arguments):
        if "m2" not in url and trio.current_time() < self._started_at:
            raise PeerError(f"{url}: Connection refused")
        return await super().get_optional(url, *arguments)


async def test_a_peer_that_never_responds_does_not_hide_a_restored_peer_that_starts_later(tmp_path, autojump_clock):
    settings = load("member", [f"--data-dir={tmp_path}", "--force-new-cluster"], {}).settings(Mode.MEMBER)
    settings.member_dir.mkdir()
    write_record(settings.member_dir, new_record(5, is_fresh=True))
    with trio.fail_after(15):
        await refuse_if_harmful(settings, restarting_report(0, size=0), LatePeers([restarting_report(1)]))
    assert not is_flag_pending(settings)


async def test_a_leader_that_has_just_lost_this_member_from_its_quorum_is_no_evidence(tmp_path, autojump_clock):
    assert not await is_refused(tmp_path, Peers([running_report(1, 2, has_leader=True)], leads_seconds=3), voters=2)


@pytest.mark.parametrize("reports", [[etcd(1), etcd(2)], [running_report(1, log_end=LogEnd(2, 51))]])
async def test_a_clone_at_another_address_never_starts_as_the_original(tmp_path, autojump_clock, reports):
    elsewhere = ("http://clone:2380",)
    for _ in range(2):  # A supervisor restarts it.
        with pytest.raises(StartError, match="snapshot export"):
            await is_refused(tmp_path, Peers(reports), peer_urls=elsewhere)
    assert not await is_refused(tmp_path, Peers([]), peer_urls=elsewhere)


@needs_creation_times
async def test_a_copy_with_the_same_options_does_not_start_as_the_original(tmp_path, autojump_clock):
    (original := tmp_path / "original").mkdir()
    origin_record.confirm(original)
    wait_for_later_creation_times()
    shutil.copytree(original, tmp_path / "member")
    with pytest.raises(StartError, match="the others have a quorum"):
        await is_refused(tmp_path, Peers([running_report(1), running_report(2)]))


async def test_a_member_that_responds_at_its_registered_url_has_not_moved(tmp_path, autojump_clock):
    """Operators drop --initial-advertise-peer-urls once a member has data. Its default is then advertised."""
    default, others = ("http://localhost:2380",), [running_report(1), running_report(2)]
    with pytest.raises(StartError, match="snapshot export"):
        await is_refused(tmp_path, Peers([running_report(0, run="original"), *others]), peer_urls=default)
    assert await is_refused(tmp_path, Peers([restarting_report(0), *others]), peer_urls=default)


@pytest.mark.parametrize(
    ("voters", "peer_url", "is_copy", "is_clone"),
    [
        pytest.param(3, "http://m0:2380", False, False, id="the original"),
        pytest.param(3, "http://clone:2380", False, True, id="another address"),
        pytest.param(1, "http://moved:2380", False, False, id="a sole member with a new address"),
        pytest.param(3, "http://m0:2380", True, True, id="a copy", marks=needs_creation_times),
        pytest.param(1, "http://m0:2380", True, True, id="a copy of a sole member", marks=needs_creation_times),
    ],
)
async def test_a_used_flag_stops_a_clone_although_no_peer_responds(
    tmp_path, autojump_clock, voters, peer_url, is_copy, is_clone
):
    (original := tmp_path / "original").mkdir()
    origin_record.confirm(original)
    if is_copy:
        wait_for_later_creation_times()
    (shutil.copytree if is_copy else shutil.move)(original, tmp_path / "member")
    settings = load("member", [f"--data-dir={tmp_path}", "--force-new-cluster"], {}).settings(Mode.MEMBER)
    set_flag_used(settings, True)
    with pytest.raises(StartError, match="snapshot export") if is_clone else nullcontext():
        await refuse_if_clone(settings, restarting_report(0, voters, peer_urls=(peer_url,)), Peers([]))
    assert not is_flag_pending(settings)


async def test_a_longer_election_timeout_gives_a_leader_longer_to_notice_its_lost_quorum(tmp_path, autojump_clock):
    flags = [f"--data-dir={tmp_path}", "--force-new-cluster", "--election-timeout=5000"]
    settings = load("member", flags, {}).settings(Mode.MEMBER)
    peers = Peers([running_report(1, 2, has_leader=True)], leads_seconds=15)
    assert await find_refusal(settings, restarting_report(0, 2, size=0), Hosts(), peers) is None


async def test_an_unattended_member_finds_a_leader_at_a_host_that_its_member_list_lacks(tmp_path, autojump_clock):
    async def resolve(host, port):
        return {("10.0.0.9", port)}

    settings = load("member", [f"--data-dir={tmp_path}", "--force-new-cluster"], {}).settings(Mode.MEMBER)
    hosts = Hosts([parse_url("http://etcd.test:2380")], [], "", resolve)
    peers = Peers([running_report(3, peer_urls=("http://10.0.0.9:2380",), is_leader=True, has_leader=True)])
    peers.dialer = SimpleNamespace(call_seconds=5)
    assert "quorum" in (await find_refusal(settings, restarting_report(0), hosts, peers)).reason
