"""Fixtures for the tests of backups."""

import pytest

import dualmode
from dualmode.backups.planning import retention
from tests.backups.s3_server import s3

__all__ = ["s3"]


@pytest.fixture(scope="module")
def member():
    """A member that stores the key `a` with the value `1`."""
    with dualmode.Member() as member:
        with member.client() as etcd:
            etcd.put("a", "1")
        yield member


@pytest.fixture
def site(tmp_path, monkeypatch, capsys):
    """A model cluster without keys, and its backup directory."""
    from tests.backups.scripted import Site  # It needs the optional packages for backups.

    return Site(tmp_path / "backups", monkeypatch, capsys)


@pytest.fixture
def immediate_pruning(monkeypatch):
    """Keep no backup merely because it is recent, so that only the rule under test can protect one."""
    monkeypatch.setattr(retention, "_MAX_RECENT_BACKUPS", 0)
