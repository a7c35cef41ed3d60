"""The endpoints of a command's sessions."""

import pytest
import trio

from dualmode.client import srv
from dualmode.ctl.errors import CommandError
from dualmode.ctl.invocation.global_flags import options_of
from dualmode.ctl.invocation.session import Session
from dualmode.errors import PeerError


def test_a_session_that_a_running_command_derives_does_not_repeat_the_discovery(monkeypatch):
    """`top` derives one with another timeout, and `make-mirror` one for its destination."""

    async def look_up(name):
        return [srv.SrvRecord("source", 2379, 0, 0)] if "ssl" in name else []

    async def derive(changes):
        return Session(first.options.with_changes(**changes)).endpoints

    monkeypatch.setattr(srv, "look_up_records", look_up)
    first = Session(options_of({"discovery_srv": "example.org"}, {}))
    assert trio.run(derive, {"command_timeout": 1}) == first.endpoints == ["https://source:2379"]
    assert trio.run(derive, {"endpoints": "destination:2379"}) == ["destination:2379"]


def test_a_failed_discovery_passes_on_the_error_of_dns(monkeypatch):
    async def look_up(name):
        raise PeerError(f"the query for {name} timed out")

    monkeypatch.setattr(srv, "look_up_records", look_up)
    with pytest.raises(CommandError, match=r"the query for _etcd-client-ssl\._tcp\.example\.org timed out"):
        Session(options_of({"discovery_srv": "example.org"}, {}))
