"""Find out whether the old cluster still runs, before a new one is forced. A silent peer counts as lost.

A dualmode member gives its report. etcd has none, so its member list shows that it runs, and a linearizable read shows
that it has a leader. etcd 3.5 and later perform such a read for /downgrade/enabled.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from dualmode.errors import PeerError
from dualmode.member.startup.reporter import fetch_report
from dualmode.member.startup.reports import Report, State
from dualmode.member.startup.survey import Survey
from dualmode.peer.client import PeerClient
from dualmode.raft.quorum import quorum_of

#: A leader notices the loss of its quorum within two election timeouts, and its followers within two more.
_STALE_LEADER_ELECTIONS: Final = 4
_POLL_SECONDS: Final = 0.25


async def survey_members(own: Report, client: PeerClient, election_seconds: float) -> Survey:
    """Return the reports of the other members of this cluster, once a leader among them is certain.

    This member may itself have been part of that leader's quorum until a moment ago.
    """
    deadline = trio.current_time() + _STALE_LEADER_ELECTIONS * election_seconds
    while True:
        is_certain = trio.current_time() >= deadline
        survey = await survey_once(own, client)
        if is_certain or _has_running_quorum(survey) or not has_quorum(survey):
            return survey
        await trio.sleep(_POLL_SECONDS)


def has_quorum(survey: Survey) -> bool:
    """Return whether the members in a result of `survey_members` have a leader, or enough voters to elect one."""
    return _has_running_quorum(survey) or any(report.has_leader for report in survey.reports)


def _has_running_quorum(survey: Survey) -> bool:
    running = {report.member_id: report for report in survey.reports if report.state in (State.RUNNING, State.UNKNOWN)}
    return any(len(running.keys() & one.voter_ids) >= quorum_of(len(one.voter_ids)) for one in running.values())


async def survey_once(own: Report, client: PeerClient) -> Survey:
    """Query the members that this one lists, and those that they list, because its own list may be outdated."""
    reports: list[Report] = []
    queried = set(own.peer_urls)

    def query_members_of(report: Report) -> None:
        for member in report.members:
            for url in member.peer_urls if member.id != own.member_id else ():
                if url not in queried:
                    queried.add(url)
                    nursery.start_soon(query, url, member.id, report is own)

    async def query(url: str, member_id: int, follows_list: bool) -> None:
        with suppress(PeerError):
            report = await fetch_report(client, url) or await _describe_etcd(client, url, member_id)
            if report.cluster_id == own.cluster_id and report.member_id != own.member_id:
                reports.append(report)
                if follows_list:
                    query_members_of(report)

    async with trio.open_nursery() as nursery:
        query_members_of(own)
    return Survey(tuple(reports))


async def _describe_etcd(client: PeerClient, url: str, listed_id: int) -> Report:
    """Return what etcd's peer port shows of the member at `url`. Raises `PeerError`."""
    cluster_id, members = await client.members(url)
    member_id = next((member.id for member in members if url in member.peer_urls), listed_id)
    has_leader = False
    with suppress(PeerError):
        has_leader = await client.get_optional(url, "/downgrade/enabled") is not None
    return Report(
        "",
        (url,),
        State.UNKNOWN,
        cluster_id=cluster_id,
        member_id=member_id,
        members=tuple(members),
        has_leader=has_leader,
    )
