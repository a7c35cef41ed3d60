"""A cluster with mutual TLS and authentication, and its proxy, are upgraded and rolled back under writes."""

import secrets

import pytest

from tests.campaigns.comparison.programs import oracle
from tests.harness.cluster import ROOT_PASSWORD, TIMEOUT_SECONDS, Cluster
from tests.harness.servers import DUALMODE, make_certificates, make_proxy
from tests.harness.writer import PAIRS_AND_NEW_KEYS, PREFIX, PREFIX_END, ConcurrentWriters, check_server
from tests.releases import LAST_RELEASE, missing_commits

pytestmark = [
    pytest.mark.interop,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.skipif(bool(missing_commits([LAST_RELEASE])), reason="needs the git history"),
]
NAMES = ("m1", "m2", "m3")
PAUSE_SECONDS = 0.01


@pytest.fixture
def programs(tmp_path):
    """The commands of the last release and of this checkout."""
    return oracle(LAST_RELEASE, tmp_path).command, DUALMODE


def replace_members(cluster, program, proxy, writers):
    """Restart each member with `program`, and check that a watch at the proxy has every revision in between."""
    client = cluster.connect(proxy).log_in("root", ROOT_PASSWORD)
    first = client.Range(key=PREFIX).header.revision + 1
    request = {"create_request": {"key": PREFIX, "range_end": PREFIX_END, "start_revision": first}}
    watch = client.stream("etcdserverpb.Watch/Watch", request, timeout_seconds=600)
    assert next(watch).created
    with writers.running([proxy.target], TIMEOUT_SECONDS, PAUSE_SECONDS, cluster.tls, client.token):
        for name in NAMES:
            cluster.stop(name)
            writers.wait_for(20)
            cluster.members[name].program = (*program, "member")
            cluster.restart(name)
            writers.wait_for(20)
    last, revisions = client.Range(key=PREFIX).header.revision, []
    while last not in revisions:
        response = next(watch)
        assert not response.canceled
        revisions += dict.fromkeys(event.kv.mod_revision for event in response.events)
    watch.cancel()
    assert revisions == list(range(first, last + 1))


def test_no_write_or_event_is_lost(tmp_path, programs):
    previous, current = programs
    tls, key = make_certificates(tmp_path / "certs"), tmp_path / "jwt.key"
    key.write_text(secrets.token_hex())
    flags = (f"--auth-token=jwt,priv-key={key},sign-method=HS256,ttl=1h",)
    writers = ConcurrentWriters(PAIRS_AND_NEW_KEYS, 1)
    with Cluster(tmp_path, flags, tls, has_relays=False, has_metrics_ports=True, probe="/readyz") as cluster:
        cluster.start_new(dict.fromkeys(NAMES, (*previous, "member")))
        cluster.enable_authentication()
        # The manual replaces the members first, so each release's proxy also serves the other release.
        for proxy_program, member_program in ((previous, current), (current, previous)):
            upstream_flags = tuple(tls.without_user().client_flags())
            with make_proxy(tmp_path, cluster.endpoints(), tls, flags=upstream_flags, program=proxy_program) as proxy:
                proxy.start()
                replace_members(cluster, member_program, proxy, writers)
            cluster.wait_until_equal()
            for member in cluster.members.values():
                check_server(writers.ledger, cluster.connect(member).log_in("root", ROOT_PASSWORD))
    # A restart may fail the write that is in flight, but the cluster keeps serving.
    assert writers.errors.total() <= writers.ledger.acknowledged // 20, writers.errors
