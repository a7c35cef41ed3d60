"""Fixtures for `dualmode setup`."""

import pytest

from tests.commands.setup.deployments import Members, setup, write_wheels
from tests.commands.setup.hosts import Host


@pytest.fixture
def members(tmp_path, monkeypatch):
    """Work in an empty directory with `wheels`, and return the members that `setup` reaches."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("dualmode.runtime.platform.sync_file", lambda descriptor: None)
    write_wheels("wheels")
    members = Members()
    monkeypatch.setattr("dualmode.commands.setup.jobs.RunningCluster", members.reach)
    return members


@pytest.fixture
def cluster(members, capsys):
    """Return the members of a cluster that has been set up, with the user `anna`."""
    assert setup("init --hosts m1,m2,m3 --wheels wheels") == setup("user anna --read a/") == 0
    members.apply()
    capsys.readouterr()
    return members


@pytest.fixture
def host(tmp_path, monkeypatch):
    """Return a machine whose member serves."""
    host = Host(tmp_path, monkeypatch)
    host.apply("good")
    return host
