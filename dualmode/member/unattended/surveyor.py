"""Collect the reports of the members at --cluster-hosts and at the peer URLs that `hosts.py` allows."""

from __future__ import annotations

from collections.abc import Iterable

import trio

from dualmode.errors import ErrorResponseError, PeerError, TlsError
from dualmode.member.startup.reporter import fetch_report
from dualmode.member.startup.reports import Report, State
from dualmode.member.startup.survey import Survey
from dualmode.member.unattended.hosts import Hosts
from dualmode.peer.client import PeerClient
from dualmode.urls import Url


class Surveyor:
    """The source of surveys. A name in `hosts` is resolved each time, and each of its addresses is queried.

    The dialer of `client` refuses the peer URLs that `hosts` does not allow.
    """

    def __init__(self, hosts: Hosts, client: PeerClient) -> None:
        self._hosts = hosts
        self._client = client

    async def survey(self, own: Report, peer_urls: Iterable[str], with_hosts: bool = True) -> Survey:
        """Query `peer_urls` and the hosts concurrently. Only hosts are listed as silent, and never this member's."""
        reports: dict[object, Report] = {}
        foreign: dict[object, Report] = {}
        silent: list[str] = []
        tls_failures: set[str] = set()

        #: The URLs at which a process has responded, with whether it is this one.
        is_self: dict[str, bool] = {}
        #: The hosts at which this process was found, and the failures at addresses that seem to be its own.
        own_hosts: set[Url] = set()
        excused: list[tuple[Url, str]] = []

        async def query(url: str, host: Url | None = None) -> str:
            """Keep the report from `url`, or return why there is none."""
            try:
                report = await self._report_from(url, host)
            except PeerError as error:
                if isinstance(error, TlsError):
                    tls_failures.add(str(error))
                elif isinstance(error, ErrorResponseError):
                    is_self[url] = False
                return str(error)
            is_self[url] = report.run == own.run
            if _is_foreign(report, own):
                foreign[report.run] = report
                return f"{url}: {report.name} has a different --initial-cluster-token"
            self._hosts.trust((*report.callers, *report.peer_urls))
            if report.run != own.run:
                reports[report.run or url] = report
            return ""

        async def query_host(host: Url) -> None:
            addresses: set[tuple[str, int]] = set()
            with trio.move_on_after(self._client.dialer.call_seconds):
                addresses = await self._hosts.resolve(host)
            if not addresses:
                problem = f"{host.host} (the name has no address)"
                if await self._is_own(host, ""):
                    excused.append((host, problem))
                else:
                    silent.append(problem)
            problems: dict[str, str] = {}

            async def query_address(address: str) -> None:
                # Any other address is queried, because a typo or a DNS cache can put another member at this one's.
                url, is_listening = str(host._replace(host=address)), self._hosts.listens_at(address, host.port)
                problem = "" if is_listening else await query(url, host)
                if is_listening or is_self.get(url):
                    own_hosts.add(host)
                if problem and url not in is_self and await self._is_own(host, address):
                    excused.append((host, problem))
                else:
                    problems[address] = problem

            async with trio.open_nursery() as nursery:
                for address, _ in addresses:
                    nursery.start_soon(query_address, address)
            silent.extend(_failures(problems))

        async with trio.open_nursery() as nursery:
            for url in set(peer_urls).difference(own.peer_urls):
                nursery.start_soon(query, url)
            for host in self._hosts.configured if with_hosts else ():
                nursery.start_soon(query_host, host)
        # A member that is at one host is not at another as well, whatever a copied configuration advertises.
        silent += [problem for host, problem in excused if own_hosts - {host}]
        rejecting = tuple(sorted(tls_failures.intersection(silent)))
        survey = Survey(tuple(reports.values()), tuple(sorted(silent)), tuple(foreign.values()), rejecting)
        return survey.without_outcasts(own)

    async def _is_own(self, host: Url, address: str) -> bool:
        with trio.move_on_after(self._client.dialer.call_seconds):
            return await self._hosts.is_own(host, address)
        return False

    async def _report_from(self, url: str, host: Url | None) -> Report:
        report = await fetch_report(self._client, url, host.host if host else "", self._hosts.introduction)
        return report or Report("", (url, str(host or url)), State.UNKNOWN)


def _is_foreign(report: Report, own: Report) -> bool:
    """Return whether `report` is from an unattended member that was configured for another cluster.

    The members of a cluster that was formed manually may have different tokens. A copy of one has other hosts too.
    """
    if not report.size or report.token == own.token:
        return False
    is_same_cluster = bool(own.cluster_id) and report.cluster_id == own.cluster_id
    return not is_same_cluster or (bool(report.hosts) and set(report.hosts).isdisjoint(own.hosts))


def _failures(problems: dict[str, str]) -> list[str]:
    """Return the failures among the outcomes for one name's addresses.

    Members often listen on only one of IPv4 and IPv6, so a family without any response is ignored if the other has one.
    """
    responding = {":" in address for address, problem in problems.items() if not problem}
    return [text for address, text in problems.items() if text and (not responding or (":" in address) in responding)]
