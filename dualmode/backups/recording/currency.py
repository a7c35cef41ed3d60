"""Find out whether a member's snapshot will have every acknowledged write, and which member's would."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from enum import Enum, auto
from typing import Any
from urllib.parse import urlsplit

from dualmode.api import etcdserverpb as pb
from dualmode.backups.errors import CutOffError
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import finish
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.client.status import CallError
from dualmode.errors import Code, StartError
from dualmode.raft.quorum import quorum_of


class Currency(Enum):
    """What is known about the acknowledged writes that a member may lack."""

    #: It has them all.
    CONFIRMED = auto()
    #: So many voters are stopped or without a quorum that no member can be acknowledging writes.
    NO_QUORUM = auto()
    #: Other members may have a quorum.
    UNKNOWN = auto()


class CurrencyCheck:
    """The check of the member at `url`. `cluster(link, url)` connects to one member."""

    def __init__(self, cluster: Callable[..., Cluster], url: str) -> None:
        self._cluster = cluster
        self._url = url

    def wait(self) -> CallError | None:
        """Wait until the member has applied every acknowledged write. Return the error if it does not confirm that."""
        try:
            self._read(self._url)
        except CallError as error:
            return error
        return None

    def ask_others(self) -> Currency:
        """Examine the other voters, after the member has failed to confirm. Raises CutOffError if one has a quorum.

        A voter that is silent may be beyond a partition. One that refuses connections counts as stopped, which is wrong
        if a firewall or a wrong client URL is the cause.
        """
        try:
            listed = self._call(self._url, "Cluster/MemberList", pb.MemberListRequest(), pb.MemberListResponse)
        except CallError:
            return Currency.UNKNOWN
        voters = [member for member in listed.members if not member.isLearner]
        others = [member for member in voters if listed.header.member_id != member.ID]
        with ThreadPoolExecutor(max(1, len(others))) as threads:
            found = list(threads.map(lambda member: self._examine(member, listed.header.cluster_id), others))
        if current_urls := [url for currency, url in found if currency is Currency.CONFIRMED]:
            if (error := self.wait()) is None:  # An election has ended meanwhile.
                return Currency.CONFIRMED
            if not error.is_outage:
                return Currency.UNKNOWN
            raise CutOffError(
                f"{self._url} is cut off from the other members, so it may lack their latest writes: "
                f"use --endpoints {current_urls[0]}"
            )
        unknown_count = sum(currency is Currency.UNKNOWN for currency, _ in found)
        return Currency.NO_QUORUM if unknown_count < quorum_of(len(voters)) else Currency.UNKNOWN

    def _examine(self, member: pb.Member, cluster_id: int) -> tuple[Currency, str]:
        """Return whether another member has a quorum, and the URL at which it has confirmed that."""
        currency = Currency.UNKNOWN
        for url in member.clientURLs:
            if _uses_tls(self._url) and not _uses_tls(url):  # The call can carry a password.
                continue
            has_responded = False
            try:
                header = self._call(url, "Maintenance/Status", pb.StatusRequest(), pb.StatusResponse).header
                if has_responded := (header.cluster_id, header.member_id) == (cluster_id, member.ID):
                    self._read(url)
                    return Currency.CONFIRMED, url
            except CallError as error:
                if (has_responded and error.is_outage) or error.is_refused:
                    currency = Currency.NO_QUORUM
            except StartError:  # This machine cannot use such a URL.
                continue
        return currency, ""

    def _read(self, url: str) -> None:
        try:
            self._call(url, "KV/Range", pb.RangeRequest(key=b"health", count_only=True), pb.RangeResponse)
        except CallError as error:
            if error.code != Code.DATA_LOSS:  # Under the CORRUPT alarm, nothing is written that a snapshot could lack.
                raise

    def _call(self, url: str, method: str, request: Any, response_class: Any) -> Any:
        link, path = BlockingLink(), f"/etcdserverpb.{method}"
        try:
            return finish(self._cluster(link, url).call(path, request, response_class, repeatable=True))
        finally:
            finish(link.close())


def _uses_tls(url: str) -> bool:
    return urlsplit(url).scheme in ("https", "unixs")
