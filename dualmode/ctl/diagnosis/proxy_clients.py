"""Find the expiring certificates of a proxy's clients, which no member sees.

A proxy forwards a member's diagnosis and has none of its own. Its metrics have the certificates, for all its workers.
"""

from __future__ import annotations

import re
import time
from contextlib import suppress
from dataclasses import replace
from typing import Final

import httpx
import trio

from dualmode.ctl.diagnosis.queries import fetch
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession
from dualmode.diagnosis.checks import certificate_findings
from dualmode.diagnosis.endpoints import Outcomes
from dualmode.diagnosis.findings import Diagnosis, Finding
from dualmode.diagnosis.observation import ObservedClient
from dualmode.runtime.certificate_expiry import CLIENT_LABEL_PATTERN

_NUMBER: Final = r"\d+(?:\.\d+)?(?:e\+?\d+)?"
_SAMPLE: Final = re.compile(rf'^dualmode_certificate_(\w+)\{{file="({CLIENT_LABEL_PATTERN})".*\}} ({_NUMBER})$', re.M)


async def proxy_client_findings(session: ConcurrentSession, outcomes: Outcomes) -> list[Finding]:
    """Return a finding for each endpoint that is a proxy, and has a client whose certificate expires soon."""
    urls = [url for url in map(session.url_of, session.endpoints) if isinstance(outcomes.get(url), Diagnosis)]
    pages = dict.fromkeys(urls, "")

    async def query(url: str) -> None:
        with suppress(httpx.HTTPError, OSError):  # A member responds with 404, and a port for gRPC not at all.
            pages[url] = (await fetch(session, url, "/proxy/metrics")).text

    async with trio.open_nursery() as nursery:
        for url in pages:
            nursery.start_soon(query, url)
    return [
        replace(found, member="")
        for url, page in pages.items()
        for found in certificate_findings((), f"the proxy {url}", _clients_in(page, time.time()))
    ]


def _clients_in(page: str, now: float) -> list[ObservedClient]:
    values = {(metric, label): float(value) for metric, label, value in _SAMPLE.findall(page)}
    return [
        ObservedClient(label, value - now, values["lifetime_seconds", label])
        for (metric, label), value in values.items()
        if metric == "expiry_timestamp_seconds" and ("lifetime_seconds", label) in values
    ]
