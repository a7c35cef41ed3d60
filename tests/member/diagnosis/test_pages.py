"""When a starting member stops leaving its clients in the listen queue."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from dualmode.diagnosis.observation import Explanation
from dualmode.edge.tls.monitor import CertificateMonitor
from dualmode.member.diagnosis.observer import Observer
from dualmode.member.diagnosis.pages import respond_while_waiting


@pytest.mark.parametrize(
    ("explanation", "seconds"), [(None, 10), (Explanation(), 10), (Explanation(has_serving_peer=True), 1)]
)
def test_clients_are_queued_only_while_no_other_member_is_known_to_serve(explanation, seconds):
    observer, clock = Observer("m1", CertificateMonitor([], []), lambda: explanation), MockClock(autojump_threshold=0)

    async def run_interim_clients(mux):
        observer.serving.set()

    serving = SimpleNamespace(run_interim_clients=run_interim_clients)
    trio.run(
        respond_while_waiting, observer, serving, SimpleNamespace(host_whitelist=(), cors=(), own_hosts=()), clock=clock
    )
    assert clock.current_time() == seconds
