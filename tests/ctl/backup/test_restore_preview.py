"""The refusal to replace a protected cluster's users with an open state."""

from unittest.mock import Mock

import pytest

from dualmode.ctl.backup import restore_preview
from dualmode.ctl.backup.restore_steps import Response
from dualmode.ctl.errors import CommandError


@pytest.mark.parametrize("revision", [1, 2])
def test_an_empty_cluster_is_told_how_to_keep_its_users(monkeypatch, revision):
    monkeypatch.setattr(restore_preview, "has_authentication", lambda snapshot: False)
    found = Response(header={"revision": revision}, has_authentication=True, user_count=1)
    with pytest.raises(CommandError, match="add --without-authentication") as raised:
        restore_preview.check_authentication(Mock(), found, keeps_users=False, without_authentication=False)
    assert ("ctl put" in str(raised.value)) == (revision == 1)
