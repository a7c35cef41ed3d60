"""The proxy's cache and its shared watches across `dualmode restore`."""

import httpx
import pytest

import dualmode
from tests.harness.servers import start_proxy
from tests.harness.waiting import eventually
from tests.member.restore.commands import run

pytestmark = [pytest.mark.slow, pytest.mark.full]


def test_a_restore_empties_the_cache_and_fails_every_client_of_a_quiet_shared_watch(tmp_path):
    """An entry expires only when it is read, so the gauge falls only if the proxy has noticed the restore."""

    def has_entries(count):
        return f"\netcd_grpc_proxy_cache_keys_total {count}\n" in httpx.get(f"{proxy.url}/proxy/metrics").text

    with (
        dualmode.Member() as member,
        start_proxy(tmp_path, member.url, flags=("--cache-bytes=100000",)) as proxy,
        dualmode.Client(proxy.url) as first,
        dualmode.Client(proxy.url) as second,
    ):
        first.put("a", "good")
        first.snapshot(tmp_path / "snapshot.db")
        first.put("a", "lost")
        with first.watch("a") as one, second.watch("a") as other:
            eventually(lambda: first.get("a", serializable=True) and has_entries(1), "the read is cached")
            run("restore", tmp_path / "snapshot.db", "--apply", "--endpoints", proxy.url)
            for watch in (one, other):
                with pytest.raises(dualmode.CompactedError):
                    next(watch)
        eventually(lambda: has_entries(0), "the cache is empty")
        assert first.get("a", serializable=True).text == "good"
