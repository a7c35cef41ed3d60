"""Repeat the observation of `ctl diagnose` for the status page, where no member describes the cluster."""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import asdict
from typing import Any, Final

import trio

from dualmode import errors
from dualmode.client.status import CallError
from dualmode.ctl.diagnosis.proxy_clients import proxy_client_findings
from dualmode.ctl.diagnosis.queries import diagnose_members, usable_credentials
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession
from dualmode.diagnosis.comparison import compare
from dualmode.diagnosis.endpoints import Outcomes, out_of_reach
from dualmode.diagnosis.findings import Diagnosis
from dualmode.peer.failures import Failure

#: A member that does not respond in this time is reported. A dualmode member itself waits 1.5 s for a hung peer.
_TIMEOUT_SECONDS: Final = 2.5
#: The limit for all calls to one member. It leaves time to report a member whose read times out for lack of a quorum.
_URL_SECONDS: Final = _TIMEOUT_SECONDS + 1
#: How long a result is reused, counted from the start of its queries.
_CACHE_SECONDS: Final = 1.5
#: A member that responds with one of these is running.
_REFUSALS: Final = errors.STALE_TOKEN | errors.NEEDS_LOGIN
#: The least time between two logins, each of which costs a member a password hash.
_LOGIN_SECONDS: Final = 5.0


class Survey:
    """The members' states and the cluster's findings, as the user of a session sees them.

    It logs in only when a member asks for that, and keeps the token, because a login needs a quorum.
    """

    def __init__(self, session: ConcurrentSession) -> None:
        self._session = session
        self._token = ""
        self._login_at = 0.0
        self._is_login_due = False
        self._lock = trio.Lock()
        self._cached: dict[str, Any] = {}
        self._cached_at, self._cached_token = -math.inf, ""

    async def report(self, token: str = "") -> dict[str, Any]:
        """Return the result of `describe`. `token` replaces the session's credentials. Raises StartError."""
        async with self._lock:
            if (now := trio.current_time()) >= self._cached_at + _CACHE_SECONDS or token != self._cached_token:
                outcomes = await (self._observe(token) if token else self._observe_as_user())
                given_urls = list(map(self._session.url_of, self._session.endpoints))
                report = describe(outcomes, given_urls)
                report["findings"] += map(asdict, await proxy_client_findings(self._session_with(""), outcomes))
                self._cached, self._cached_at, self._cached_token = report, now, token
            return self._cached

    async def _observe_as_user(self) -> Outcomes:
        """Observe with the session's credentials. A login does not delay the news that a member has timed out."""
        if self._is_login_due:
            await self._log_in()
        began = trio.current_time()
        outcomes = await self._observe(self._token)
        needs_login = any(_needs_login(one, bool(self._token)) for one in outcomes.values())
        self._is_login_due = needs_login and trio.current_time() >= began + _TIMEOUT_SECONDS
        if needs_login and not self._is_login_due and await self._log_in():
            return await self._observe(self._token)
        return outcomes

    async def _observe(self, token: str) -> Outcomes:
        return await diagnose_members(self._session_with(token), _URL_SECONDS)

    def _session_with(self, token: str) -> ConcurrentSession:
        changes = {"user": "", "password": "", "auth_jwt_token": token, "command_timeout": _TIMEOUT_SECONDS}
        return ConcurrentSession(self._session.options.with_changes(**changes))

    async def _log_in(self) -> bool:
        """Try to get a new token, and return whether that has worked."""
        name, password = self._session.credentials()
        if not name or trio.current_time() < self._login_at:
            return False
        self._login_at = trio.current_time() + _LOGIN_SECONDS
        anonymous = self._session.options.with_changes(user="", password="", command_timeout=_TIMEOUT_SECONDS)
        with suppress(CallError):  # The page's own calls report a wrong password.
            async with ConcurrentSession(anonymous).client() as etcd:
                self._token = await etcd.log_in(name, password)
                return True
        return False


def _is_refusal(outcome: Diagnosis | Failure) -> bool:
    return isinstance(outcome, Failure) and outcome.known in _REFUSALS


def _needs_login(outcome: Diagnosis | Failure, has_token: bool) -> bool:
    """Return whether a new token could get more from a member. A valid one is denied for lack of the root role."""
    if isinstance(outcome, Diagnosis):
        return not outcome.has_details and "--user" in usable_credentials("", outcome)
    return _is_refusal(outcome) and not (has_token and outcome.known is errors.PERMISSION_DENIED)


def describe(outcomes: Outcomes, given_urls: list[str]) -> dict[str, Any]:
    """Return the URLs that were checked, the member list and the findings, as JSON.

    A URL has a `fault` if it failed, and no `state` if it only refused the user. The member list may be empty.
    """
    unchecked = out_of_reach(outcomes, given_urls)
    urls = []
    for url, one in outcomes.items():
        if isinstance(one, Diagnosis):
            urls.append({"url": url, "id": one.member_id, "state": one.state, "release": one.release, "fault": ""})
        elif url not in unchecked:
            urls.append({"url": url, "fault": "" if _is_refusal(one) else one.text})
    listing = [one for one in outcomes.values() if isinstance(one, Diagnosis) and one.members]
    members = max(listing, key=lambda one: one.log_index).members if listing else ()
    findings = compare({url: one for url, one in outcomes.items() if not _is_refusal(one)}, {}, "", given_urls)
    return {"urls": urls, "members": list(map(asdict, members)), "findings": list(map(asdict, findings))}
