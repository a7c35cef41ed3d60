"""The auth revision after a restore."""

from contextlib import closing

import pytest

from dualmode.member.state.auth.accounts import Accounts
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store


@pytest.mark.parametrize("lost_revision", [0, 4, 1000])
def test_the_stored_auth_revision_passes_both_its_own_and_the_lost_clusters(tmp_path, lost_revision):
    with closing(Backend.open(tmp_path / "store")) as backend:
        accounts = Accounts(store := Store(backend))
        store.begin_batch()
        for _ in range(3):
            accounts.advance()
        own_revision = accounts.revision
        accounts.advance_past(lost_revision)
        store.end_batch(1, 1)
        assert Accounts(store).revision == accounts.revision > max(own_revision, lost_revision)
