"""The table of tokens that workers share."""

from __future__ import annotations

import pytest

from dualmode.proxy.workers.shared_users import SharedUsers


@pytest.mark.slow
def test_a_busy_worker_evicts_only_its_own_older_tokens():
    users = SharedUsers(2)
    users.write(1, "other", "zoë")
    for number in range(50_000):
        users.write(0, f"t{number}", f"u{number}")
    found = [users.read(f"t{number}") for number in range(50_000)]
    assert all(user in (None, f"u{number}") for number, user in enumerate(found))
    assert None in found
    assert None not in found[-1000:]
    assert users.read("other") == "zoë"


def test_an_unknown_token_or_a_truncated_name_yields_no_user():
    users = SharedUsers(1)
    users.write(0, "fits", "a" * 255)
    users.write(0, "long", "a" * 256)
    assert [users.read(token) for token in ("fits", "long", "", "\udcff")] == ["a" * 255, None, None, None]
