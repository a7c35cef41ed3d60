"""Fixtures for the status page's tests: one browser and one member per pytest worker."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import dualmode
from dualmode import Client
from tests.status.browser.screen import Screen, needs_browser, needs_firefox, start_browser, start_firefox


@pytest.fixture(scope="package")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Screen]:
    downloads = tmp_path_factory.mktemp("downloads")
    driver = start_browser(downloads)
    yield Screen(driver, downloads)
    driver.quit()


@pytest.fixture(scope="package")
def firefox(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Screen]:
    with start_firefox() as driver:
        yield Screen(driver, tmp_path_factory.mktemp("downloads"))


@pytest.fixture(
    params=[pytest.param("browser", marks=needs_browser, id="chromium"), pytest.param("firefox", marks=needs_firefox)]
)
def each_browser(request: pytest.FixtureRequest) -> Iterator[Screen]:
    """Yield Chromium and then Firefox, for behaviour that depends on the browser."""
    screen = request.getfixturevalue(request.param)
    yield screen
    screen.open("about:blank")  # An idle browser must not keep polling.


@pytest.fixture(scope="package")
def member() -> Iterator[dualmode.Member]:
    limits = {"max_request_bytes": 100_000, "max_prefix_keys": {"team/": 2}}
    with dualmode.Member(name="m1", status_page_writes=True, bcrypt_cost=4, **limits) as member:  # type: ignore[arg-type]
        yield member


@pytest.fixture
def client(member: dualmode.Member) -> Iterator[Client]:
    """Yield a client of the shared member, whose store is empty."""
    with member.client() as client:
        client.delete_prefix("")
        yield client


@pytest.fixture
def screen(browser: Screen, member: dualmode.Member, client: Client) -> Screen:
    """Return the browser. The test opens the page itself, after creating its keys."""
    return browser
