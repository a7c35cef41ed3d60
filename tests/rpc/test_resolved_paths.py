"""Normalization of request paths for guards."""

from __future__ import annotations

import pytest

from dualmode.rpc.resolved_paths import resolved


@pytest.mark.parametrize(
    "written",
    [
        "/v3/kv/put",
        "/v3/kv/put?a=/../b",
        "//v3///kv/put",
        "/v3/./kv/put",
        "/health/../v3/kv/put",
        "/../../v3/kv/put",
        "/v3/kv%2Fput",
        "/%763/kv/put",
        "/%2576%2533/kv/put",
        "/V3/KV/Put",
        "\\v3\\kv\\put",
        "http://member:2379/v3/kv/put",
        "/v3/kv/put/http://a/../..",
    ],
)
def test_all_spellings_of_a_path_resolve_to_it(written: str) -> None:
    """Access checks compare normalized paths, so no encoding, case or dot segment may disguise a write."""
    assert resolved(written.encode()) == b"/v3/kv/put"


def test_other_paths_stay_distinct() -> None:
    assert resolved(b"/health") == b"/health"
    assert resolved(b"/") == b"/"
    assert resolved(b"*") == b"/*"
    assert resolved(b"/v3x/../v4") == b"/v4"
