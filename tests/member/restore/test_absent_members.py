"""What a restore advises about a member that cannot take part yet."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from dualmode.errors import PeerError
from dualmode.member.restore.service import RestoreService
from dualmode.peer.member import Member
from tests.member.restore.commands import Request


@pytest.mark.parametrize(("outcome", "is_gone"), [((503, b"not running"), False), (PeerError("refused"), True)])
async def test_only_a_member_that_does_not_respond_may_be_removed(outcome, is_gone):
    service = SimpleNamespace(_peer_client=SimpleNamespace(post=AsyncMock(side_effect=[outcome])))
    progress = await RestoreService._at_peer(service, Member(7, ("http://m2:2380",)), Request())
    assert progress.is_transient
    assert ("member remove 7" in progress.error) == is_gone
