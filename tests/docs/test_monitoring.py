"""Prometheus loads the example in docs/monitoring.md, scrapes a member and notices the others' absence."""

import re
import shutil
import subprocess
from contextlib import suppress

import httpx
import pytest

from dualmode.embed.member import wait_until
from tests.campaigns.runbooks.page import ROOT, member_address, own_address
from tests.conf.chart import needs
from tests.harness.processes import free_port
from tests.harness.servers import start_dualmode

pytestmark = [pytest.mark.slow, needs("prometheus")]


def test_the_scrape_example_collects_metrics_and_raises_member_down(tmp_path):
    [example] = re.findall(r"^```yaml\n(.*?)^```", (ROOT / "docs/monitoring.md").read_text(), re.MULTILINE | re.DOTALL)
    addresses = {number: member_address(own_address(), number) for number in (1, 2, 3)}
    example = re.sub(r"10\.0\.0\.(\d)", lambda found: addresses[int(found[1])], example)
    (tmp_path / "prometheus.yml").write_text("global: {scrape_interval: 2s, evaluation_interval: 1s}\n" + example)
    shutil.copy(ROOT / "conf" / "alerts.yml", tmp_path)
    web = f"127.0.0.1:{free_port()}"

    def instances(query):
        with suppress(httpx.HTTPError):
            response = httpx.get(f"http://{web}/api/v1/query", params={"query": query}, trust_env=False)
            series = response.raise_for_status().json()["data"]["result"]
            return {one["metric"]["instance"].partition(":")[0] for one in series}

    with (
        start_dualmode(tmp_path, flags=(f"--listen-metrics-urls=http://{addresses[1]}:2381",)),
        subprocess.Popen(["prometheus", f"--web.listen-address={web}"], cwd=tmp_path) as prometheus,
    ):
        try:
            wait_until(lambda: instances("etcd_server_has_leader == 1") == {addresses[1]}, 60, "the member is scraped")
            absent = {addresses[2], addresses[3]}
            wait_until(lambda: instances('ALERTS{alertname="MemberDown"}') == absent, 60, "the alert is pending")
        finally:
            prometheus.kill()
