"""A running member for the tests of locks and elections."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from tests.member.concurrency.client import MemberClient
from tests.member.harness import running_member


@pytest.fixture
async def client(tmp_path: Path) -> AsyncIterator[MemberClient]:
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        yield MemberClient(member, nursery)
        nursery.cancel_scope.cancel()
