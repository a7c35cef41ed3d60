"""Take the manual's picture of the status page: `python -m tools.status_picture`.

It shows an unattended cluster that loses a member. Its charts are real measurements, so use a quiet machine. It needs
Debian's chromium and chromium-driver.
"""

from __future__ import annotations

import json
import shutil
import tempfile
import time
from pathlib import Path
from typing import Final

import click

from dualmode import Client
from tests.harness.cluster import Cluster
from tests.status.browser.screen import Screen, start_browser

_PICTURE: Final = Path(__file__).parents[1] / "docs" / "status-page.png"
_VIEWPORT: Final = {"width": 1280, "height": 1040, "deviceScaleFactor": 1, "mobile": False}
_SHOWN_KEY: Final = "app/config/web"
_OTHER_KEYS: Final = ("app/config/mailer", "app/config/worker", "app/leader", "feature/search", "service/web/1")
_PAUSE_SECONDS: Final = 0.05


def _start(cluster: Cluster) -> None:
    members = [cluster.prepare(name, "dualmode") for name in ("m1", "m2", "m3")]
    hosts = ",".join(f"127.0.0.1:{member.listen_port}" for member in members)
    for member in members:
        member.flags = (f"--cluster-hosts={hosts}", "--cluster-size=3", "--cluster-allow-insecure-peers")
        cluster.launch(member, initial_cluster=None)
    for member in members:
        member.running.wait_ready()
    cluster.learn_ids()
    cluster.move_leader("m1")


def _fill(etcd: Client) -> None:
    for replicas, level in ((3, "info"), (5, "debug")):
        value = {"image": "web:1.3", "replicas": replicas, "environment": {"LOG_LEVEL": level, "REGION": "eu-central"}}
        etcd.put(_SHOWN_KEY, json.dumps(value))
    for key in _OTHER_KEYS:
        etcd.put(key, "{}")


def _write_for(etcd: Client, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        etcd.put(_OTHER_KEYS[-1], "{}")
        time.sleep(_PAUSE_SECONDS)


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path), default=_PICTURE)
@click.option("--seconds", default=120.0, help="Duration of the load. The default fills the charts.")
def main(file: Path, seconds: float) -> None:
    """Write the picture to FILE, by default docs/status-page.png."""
    if not (shutil.which("chromium") and shutil.which("chromedriver")):  # Selenium would try to download them.
        raise click.ClickException("cannot start a browser; install Debian's chromium and chromium-driver")
    with (
        tempfile.TemporaryDirectory() as root,
        Cluster(Path(root), ("--status-page-writes",), has_relays=False, probe="/readyz") as cluster,
    ):
        _start(cluster)
        url = cluster.members["m1"].url
        with Client(url) as etcd, start_browser(Path(root)) as driver:
            _fill(etcd)
            driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", _VIEWPORT)
            driver.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})
            screen = Screen(driver, Path(root))
            screen.open(f"{url}/#key={_SHOWN_KEY}")
            screen.press("Changes")
            _write_for(etcd, seconds / 2)
            cluster.kill("m3")
            _write_for(etcd, seconds / 2)
            screen.wait_for_text("#alarms", "its usual command")
            screen.run("scrollTo(0, 0)")
            file.write_bytes(driver.get_screenshot_as_png())


if __name__ == "__main__":
    main()
