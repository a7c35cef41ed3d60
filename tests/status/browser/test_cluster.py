"""The status page names an unresponsive member promptly and never overstates the cluster's health."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

import dualmode
from tests.interop.servers import start_etcd, start_proxy
from tests.status.browser.screen import Screen, needs_browser

pytestmark = needs_browser


@pytest.fixture(scope="module")
def cluster() -> Iterator[dualmode.Cluster]:
    with dualmode.Cluster() as cluster:
        yield cluster


def test_a_hung_member_a_dead_member_and_lost_quorum_are_shown(browser: Screen, cluster: dualmode.Cluster) -> None:
    leader, (first, second) = cluster.leader, cluster.followers
    browser.open(leader.url)
    browser.until("#health", "healthy")
    browser.until("#members", "leader", "up to date")
    assert browser.run("return EVERY_MILLISECONDS / 1000 + STATUS_TIMEOUT_SECONDS") < 3, (
        "until the next look, and while it lasts"
    )
    first.freeze()
    browser.until("#health", f"no response from {first.name}")
    browser.until(
        "#alarms", f"{first.name} is not responding", "cannot tolerate another failure", "--replace-lost-member"
    )
    second.kill()
    browser.until("#health", "writes are unavailable")
    browser.until("#alarms", first.name, second.name, "2 of 3 members are needed")
    browser.until("#tree", "")
    first.thaw()
    browser.until("#health", f"no response from {second.name}")
    second.start()
    browser.until("#health", "healthy")
    assert not browser.text("#alarms")


def test_an_alarm_shows_its_remedy(browser: Screen, cluster: dualmode.Cluster) -> None:
    member = cluster.leader
    status = httpx.post(f"{member.url}/v3/maintenance/status", json={}).json()
    alarm = {"memberID": status["header"]["member_id"], "alarm": "NOSPACE"}
    httpx.post(f"{member.url}/v3/maintenance/alarm", json=alarm | {"action": "ACTIVATE"}).raise_for_status()
    browser.open(member.url)
    browser.until("#health", "alarm")
    browser.until("#alarms", f"{member.name} has reached its storage quota", "dualmode ctl alarm disarm")
    httpx.post(f"{member.url}/v3/maintenance/alarm", json=alarm | {"action": "DEACTIVATE"}).raise_for_status()
    browser.until("#health", "healthy")


def test_a_standby_proxy_endpoint_is_not_shown_as_failed(
    browser: Screen, cluster: dualmode.Cluster, tmp_path: Path
) -> None:
    with start_proxy(tmp_path, ",".join(cluster.endpoints)) as proxy:
        browser.open(proxy.url)
        assert "unavailable" not in browser.until("#endpoints", "in use", "standby")
        browser.until("#health", "healthy")
        assert not browser.driver.find_elements("css selector", "#endpoints .bad")


def test_a_proxy_that_has_lost_all_members(browser: Screen, tmp_path: Path) -> None:
    with dualmode.Member(name="m1") as member, start_proxy(tmp_path, member.url) as proxy:
        browser.open(proxy.url)
        browser.until("#health", "healthy")
        assert browser.driver.title == "proxy | dualmode"
        member.kill()
        browser.until("#health", "no response from a member")
        browser.until("#endpoints", "unavailable", member.url)


@pytest.mark.parametrize("flags", [("--proxy=readonly",), ("--namespace=inner/",)])
def test_the_page_works_through_a_restricted_proxy(
    browser: Screen, cluster: dualmode.Cluster, tmp_path: Path, flags: tuple[str, ...]
) -> None:
    with cluster.client() as client:
        client.put("inner/a", "v")
        with start_proxy(tmp_path, ",".join(cluster.endpoints), flags=flags, probe="/proxy/health") as proxy:
            browser.open(proxy.url)
            browser.until("#health", "healthy")
            browser.until("#members", "m1", "leader")
            browser.press("a", "#tree") if "inner" in flags[0] else browser.press("inner/", "#tree")
            browser.press("a", "#tree")
            browser.until("#value pre", "v")
            client.put("inner/a", "w")
            browser.until("#value pre", "w")


def test_etcd_members_behind_a_proxy(browser: Screen, tmp_path: Path) -> None:
    with start_etcd(tmp_path) as etcd, start_proxy(tmp_path, etcd.url) as proxy:
        browser.open(proxy.url)
        browser.until("#health", "healthy")
        browser.until("#members", "etcd", "leader", "3.5.1")
