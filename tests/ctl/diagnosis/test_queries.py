"""A proxy or a load balancer in front of one cluster never causes a destructive remedy."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from dualmode.ctl.diagnosis import queries
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession
from dualmode.ctl.invocation.global_flags import GlobalOptions
from dualmode.diagnosis.comparison import compare
from dualmode.errors import USER_EMPTY, Code
from dualmode.peer.failures import Failure

FIRST, SECOND, STOPPED = "http://proxy-1:1", "http://proxy-2:1", "http://proxy-3:1"


def findings_behind_proxies(monkeypatch, member_ids, listed_urls, leader=1):
    """Diagnose proxies that lead to the members in `member_ids`, by URL. As etcd's do, they list only proxies."""

    async def query(session, url):
        if url not in member_ids:
            return Failure("Connection refused")
        status = pb.StatusResponse(header=pb.ResponseHeader(cluster_id=7, member_id=member_ids[url]), leader=leader)
        members = pb.MemberListResponse(members=[pb.Member(name="host", clientURLs=[one]) for one in listed_urls])
        calls = {"status": AsyncMock(return_value=status), "members": AsyncMock(return_value=members)}
        return await queries._read_api(SimpleNamespace(range=AsyncMock(), **calls), "")

    monkeypatch.setattr(queries, "_query", query)
    session = ConcurrentSession(GlobalOptions({"endpoints": ",".join(member_ids)}))
    return compare(trio.run(queries.diagnose_members, session), {})


@pytest.mark.parametrize("second_id", [1, 2])
def test_proxies_are_not_taken_for_two_clusters(monkeypatch, second_id):
    assert findings_behind_proxies(monkeypatch, {FIRST: 1, SECOND: second_id}, [FIRST]) == ()


def test_a_stopped_proxy_is_not_taken_for_a_member_to_replace(monkeypatch):
    assert findings_behind_proxies(monkeypatch, {FIRST: 1}, [FIRST, STOPPED]) == ()


def test_proxies_are_not_counted_towards_a_quorum(monkeypatch):
    [found] = findings_behind_proxies(monkeypatch, {FIRST: 1}, [FIRST, SECOND, STOPPED], leader=0)
    assert found.problem == "no-leader"
    assert "force" not in found.remedy
    assert "are needed" not in found.evidence


@pytest.mark.parametrize(
    ("error", "advice"),
    [(CallError(USER_EMPTY.code, USER_EMPTY.message), "--user"), (CallError(Code.UNAVAILABLE, "down"), "the proxy's")],
)
def test_an_unhealthy_proxy_is_blamed_only_if_no_member_has_responded(monkeypatch, error, advice):
    monkeypatch.setattr(queries, "_get_json", AsyncMock(return_value={"health": "false"}))
    monkeypatch.setattr(ConcurrentSession, "client", Mock(side_effect=error))
    session = ConcurrentSession(GlobalOptions({"endpoints": FIRST}))
    [found] = compare(trio.run(queries.diagnose_members, session), {})
    assert advice in found.remedy
