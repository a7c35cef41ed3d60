"""The records that other members act on, which count only if they are intact and this member's own."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

import dualmode
from dualmode.errors import CorruptionError
from dualmode.member.replica.data_dir_record import new_record, read_record, write_record
from dualmode.member.unattended.evidence import Evidence
from dualmode.member.unattended.progress_record import Progress, read_progress, write_progress
from dualmode.member.unattended.reports import Forcing, LogEnd, Pair, Phase, Report, Survey
from dualmode.raft import Message, MessageType
from tests.member.unattended.reports import running_report

OWN = running_report(0)
PAIR = Pair(Phase.CONFIRMED, 2, 3, 2, 50)
PROGRESS = Progress({2**63: 17}, PAIR, Forcing(frozenset({7}), LogEnd(2, 40)))


def with_each_bit_flipped(path: Path):
    content = path.read_bytes()
    with path.open("r+b", buffering=0) as file:
        for bit in range(8 * len(content)):
            damaged = bytearray(content)
            damaged[bit // 8] ^= 1 << bit % 8
            file.seek(0)
            file.write(damaged)
            yield


@pytest.mark.slow
def test_no_flipped_bit_changes_the_recorded_progress(tmp_path: Path) -> None:
    write_progress(tmp_path, OWN.data_identity, PROGRESS)
    assert read_progress(tmp_path, OWN.data_identity) == PROGRESS
    for _ in with_each_bit_flipped(tmp_path / "progress.json"):
        assert read_progress(tmp_path, OWN.data_identity) in (PROGRESS, Progress())


def test_no_flipped_bit_changes_the_recorded_data_directories(tmp_path: Path) -> None:
    record = replace(new_record(0), peers={2: "dir1"})
    write_record(tmp_path, record)
    for _ in with_each_bit_flipped(tmp_path / "identity.json"):
        with suppress(CorruptionError):
            assert read_record(tmp_path) == record


@pytest.mark.parametrize(
    "content", [b"", b"[]", b"1", b'{"owner": 1}', b"\xff", b"[" * 100_000, b'{"reached": {"2": 99}}']
)
def test_a_file_that_cannot_be_verified_is_ignored(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "progress.json").write_bytes(content)
    assert read_progress(tmp_path, OWN.data_identity) == Progress()


def test_the_progress_of_another_data_directory_is_ignored(tmp_path: Path) -> None:
    write_progress(tmp_path, running_report(0, data_dirs={1: "lost"}).data_identity, PROGRESS)
    assert read_progress(tmp_path, OWN.data_identity) == Progress()


def test_progress_is_learnt_only_from_a_known_data_directory(tmp_path: Path) -> None:
    own = running_report(0, data_dirs={1: "dir0", 2: "dir1"})
    evidence = Evidence(tmp_path, own)
    evidence.learn(own, Survey((running_report(1), running_report(2))))
    assert evidence.added_to(own).reached == {2: 50}


async def test_the_absent_member_of_a_pair_is_ignored_across_restarts_until_the_pair_ends(tmp_path: Path) -> None:
    def admitted(evidence: Evidence) -> list[int]:
        votes = (Message(MessageType.VOTE, to=1, sender=sender, term=3) for sender in (2, 3))
        return [vote.sender for vote in votes if evidence.admits(vote, None)]

    evidence = Evidence(tmp_path, OWN)
    await evidence.set_pair(PAIR)
    assert admitted(evidence) == admitted(Evidence(tmp_path, OWN)) == [2]
    await evidence.set_pair(None)
    assert admitted(evidence) == admitted(Evidence(tmp_path, OWN)) == [2, 3]


async def test_a_pair_whose_end_cannot_be_written_does_not_return_at_the_next_start(tmp_path: Path) -> None:
    evidence = Evidence(tmp_path, OWN)
    await evidence.set_pair(PAIR)
    (tmp_path / "progress.tmp").mkdir()
    await evidence.set_pair(None)
    assert Evidence(tmp_path, OWN).added_to(OWN).pair is None


@pytest.mark.slow
def test_a_manual_start_ends_the_pair(tmp_path: Path) -> None:
    """A manual member does not ignore the absent member, so it must not vouch for its partner afterwards."""
    with dualmode.Member(data_dir=tmp_path) as member, member.client() as etcd:
        report = httpx.get(f"{etcd.members()[0].peer_urls[0]}/dualmode/report", trust_env=False)
    owner = Report.from_json(report.json()).data_identity
    write_progress(tmp_path / "member", owner, PROGRESS)
    with dualmode.Member(data_dir=tmp_path):
        assert read_progress(tmp_path / "member", owner) == replace(PROGRESS, pair=None)
