"""A manual member refuses --force-new-cluster while the running members have writes that it would lose."""

from __future__ import annotations

import shutil

import pytest
import trio

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.errors import PeerError, StartError
from dualmode.member.directory import origin_record
from dualmode.member.startup.forcing import is_flag_pending, refuse_if_clone, refuse_if_harmful, set_flag_used
from dualmode.member.startup.reports import REPORT_PATH, Report, State
from dualmode.raft.log_end import LogEnd
from tests.member.directory.creation_times import needs_creation_times, wait_for_later_creation_times
from tests.member.startup.reports import members, restarting_report, running_report


class Peers:
    """A peer client that reaches the members with these reports. Those in the state UNKNOWN respond as etcd does."""

    def __init__(self, reports: list[Report], leads_seconds: float = 60) -> None:
        self._reports = {report.peer_urls[0]: report for report in reports}
        self._leads_until = trio.current_time() + leads_seconds

    async def get_optional(self, url: str, path: str, *_: object):
        report = self._reports.get(url)
        has_leader = report is not None and report.has_leader and trio.current_time() < self._leads_until
        if report is not None and path == REPORT_PATH:
            return None if report.state is State.UNKNOWN else report.to_json() | {"hasLeader": has_leader}
        if has_leader:
            return False
        await trio.sleep(5)
        raise PeerError(f"{url}: no response")

    async def members(self, url: str):
        return self._reports[url].cluster_id, list(self._reports[url].members)


def etcd(number: int, **fields) -> Report:
    return running_report(number, state=State.UNKNOWN, **fields)


async def is_refused(data_dir, peers: Peers, voters: int = 3, **own_fields) -> bool:
    (data_dir / "member").mkdir(exist_ok=True)
    settings = load("member", [f"--data-dir={data_dir}", "--force-new-cluster"], {}).settings(Mode.MEMBER)
    with trio.fail_after(15):
        await refuse_if_harmful(settings, restarting_report(0, voters, **own_fields), peers)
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


async def test_a_used_flag_stops_only_a_clone_and_only_beside_a_quorum(tmp_path, autojump_clock):
    (tmp_path / "member").mkdir()
    settings = load("member", [f"--data-dir={tmp_path}", "--force-new-cluster"], {}).settings(Mode.MEMBER)
    set_flag_used(settings, True)
    clone, quorum = restarting_report(0, peer_urls=("http://clone:2380",)), Peers([etcd(1), etcd(2)])
    with pytest.raises(StartError, match="snapshot export"):
        await refuse_if_clone(settings, clone, quorum)
    await refuse_if_clone(settings, restarting_report(0), quorum)
    await refuse_if_clone(settings, clone, Peers([running_report(1, log_end=LogEnd(2, 51))]))
    assert not is_flag_pending(settings)
