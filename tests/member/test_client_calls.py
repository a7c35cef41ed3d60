"""A member counts calls by the API version that their clients name."""

from __future__ import annotations

from pathlib import Path

import pytest

from dualmode.member.client_calls import MOST_VERSIONS, OTHER_VERSION, ClientCalls
from dualmode.rpc.metadata import CallMetadata
from tests.member.harness import running_member


@pytest.mark.slow
async def test_client_api_version_labels_are_limited_and_the_excess_is_counted_as_other(tmp_path: Path) -> None:
    """Of 103 calls, 31 distinct versions get a label. The overlong version and 70 later ones count as "other"."""
    async with running_member(tmp_path) as member:
        calls = ClientCalls(member.replica)
        for version in (b"3" * 100, b"3.5", *(b"%d" % number for number in range(100)), b"3.5"):
            calls.before(CallMetadata(((b"client-api-version", version),)), member.services.kv.methods()[0])
    counts = calls.counts()
    assert (len(counts), sum(counts.values())) == (MOST_VERSIONS, 103)
    assert (counts["unary", "3.5"], counts["unary", OTHER_VERSION]) == (2, 71)
