"""The step in which clients come and go (`churn.py`), and memory and descriptors must level off in every process."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from contextlib import ExitStack
from typing import Final

import psutil

from tests.campaigns.comparison.churn import PASSWORD, USER, VALUE, Churn
from tests.campaigns.comparison.growth import check_growth
from tests.campaigns.comparison.outcomes import CallError
from tests.campaigns.comparison.site import Site
from tests.harness.costs import resident_mib
from tests.harness.deployment import KEYS, key, put_all
from tests.harness.grpc_client import Client
from tests.harness.servers import Certificates

_SAMPLES: Final = 120
#: The part of the run in which the proxy's member is frozen. It is long enough for that member to need a snapshot.
_FROZEN_SAMPLES: Final = range(12, 24)
#: The snapshot has given that member a new store with empty caches by then, and the warm-up is not over yet.
_REFILL_SAMPLE: Final = 27
#: In a shorter run, memory is still warming up.
_JUDGED_SECONDS: Final = 600


async def soak(site: Site, seconds: int) -> None:
    """Load a proxy that caches and logs in for certificates. Needs `members=3 tls=1 tokens=simple short_history=1`."""
    if not site.program.source:
        site.outcome.notes.append("etcd has no such proxy")
        return
    tls, is_judged = site.cluster.tls.for_user(USER), seconds >= _JUDGED_SECONDS
    flags = (f"--proxy-user={USER}:{PASSWORD}", "--cache-bytes=1000000", "--metrics=extensive")
    proxy = site.make_proxy("soaked", *flags, credentials=f"{USER}:{PASSWORD}")
    await asyncio.to_thread(proxy.start)
    pids = site.cluster.pids() | {"the proxy": proxy.process.pid}
    churn, samples = Churn(proxy.target, [member.target for member in site.members], tls), defaultdict(list)
    with proxy, churn.running(), ExitStack() as freeze:
        for number in range(_SAMPLES):
            due = time.monotonic() + seconds / _SAMPLES
            if number == _FROZEN_SAMPLES.start:
                freeze.enter_context(site.cluster.paused((await site.member_in_use(proxy.url)).name))
            elif number == _FROZEN_SAMPLES.stop:
                freeze.close()
            elif number in (0, _REFILL_SAMPLE) and is_judged:
                await asyncio.to_thread(_fill_caches, site, tls)
            await asyncio.sleep(due - time.monotonic())
            for name, pid in pids.items():
                samples[f"peak memory of {name}"].append(resident_mib(pid))
                samples[f"descriptor count of {name}"].append(psutil.Process(pid).num_fds())
        await site.retried("an activity no longer succeeds", _all_succeed, churn, churn.succeeded.copy())
    site.outcome.check(not churn.problems, "a stream breaks", "; ".join(churn.problems))
    if is_judged:
        check_growth(site.outcome, samples)


async def _all_succeed(churn: Churn, before: dict[str, int]) -> None:
    if stalled := [name for name in churn.activities if churn.succeeded[name] == before[name]]:
        raise CallError(", ".join(stalled))


def _fill_caches(site: Site, tls: Certificates) -> None:
    """Write every key twice, which takes several memtables, and read all of them at each member."""
    with Client(site.members[0].target, tls, site.settings.timeout_seconds) as client:
        put_all(client, [key(number) for number in range(KEYS)] * 2, VALUE)
    for member in site.members:
        with Client(member.target, tls, site.settings.timeout_seconds) as client:
            for first in range(0, KEYS, 50):
                client.Range(key=key(first), range_end=key(first + 50))
