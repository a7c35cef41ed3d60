"""A member's files can be recognised as a copy from the moment at which other members may count on them."""

import shutil

import pytest

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.member.directory import origin_record
from dualmode.member.directory.open_member import Bootstrap, JoinedCluster
from dualmode.member.startup.opening import open_data
from dualmode.peer.client import PeerClient
from tests.member.directory.creation_times import needs_creation_times, wait_for_later_creation_times

pytestmark = [pytest.mark.slow, needs_creation_times]
JOINING = Bootstrap("a", {}, "", JoinedCluster(1, 2, ()))
FOUNDING = Bootstrap("a", {"a": ("http://a:2380",), "b": ("http://b:2380",)}, "")


@pytest.mark.parametrize("bootstrap", [JOINING, FOUNDING], ids=["joining", "founding"])
async def test_a_copy_from_before_the_member_was_ready_is_recognised(tmp_path, bootstrap):
    settings = load("member", [f"--data-dir={tmp_path}/data", "--wal-segment-bytes=1"], {}).settings(Mode.MEMBER)
    (await open_data(settings, PeerClient(None), bootstrap)).member.close()
    wait_for_later_creation_times()
    assert not origin_record.is_copy(tmp_path / "data" / "member")
    assert origin_record.is_copy(shutil.copytree(tmp_path / "data" / "member", tmp_path / "copy"))
