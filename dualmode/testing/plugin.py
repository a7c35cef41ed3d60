"""Does: the fixtures `etcd`, `async_etcd`, `etcd_member` and `etcd_cluster`, and how a test gets them as good as new.

Members live as long as the run (with xdist: one set for each worker) and are emptied for each test, which takes
milliseconds. A run whose tests ask for none of this pays for the import of this module and for nothing else.
"""

from __future__ import annotations

import functools
import inspect
import itertools
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar, cast

import pytest

if TYPE_CHECKING:
    from dualmode import AsyncClient, Client, Cluster, Member
    from dualmode.testing.elsewhere import Elsewhere

#: What tests share.
Shared = TypeVar("Shared", "Member", "Cluster")

#: One of them, a client that empties it, and the options that it was made with.
Kept = tuple[Shared, "Client", dict[str, Any]]

#: Behind what tests ask for; a project may have an `etcd` of its own.
_FIXTURES = frozenset({"_etcd_members", "_etcd_clusters"})


def pytest_addoption(parser: pytest.Parser) -> None:
    """An etcd that runs already."""
    group = parser.getgroup("etcd")
    group.addoption(
        "--etcd-endpoints",
        metavar="URL[,URL]",
        help="take an etcd that runs already, for `etcd` and `async_etcd`; it has to be empty, and tests empty it",
    )


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """What `async_etcd` gives belongs to the test's loop, and has to end there, whichever plugin runs that loop."""
    for item in items:
        test = getattr(item, "obj", None)
        if inspect.iscoroutinefunction(test) and _has_it_alone(item):
            item.obj = _closing(test)  # type: ignore[attr-defined]


def _has_it_alone(item: pytest.Item) -> bool:
    """Whether the test itself uses `async_etcd`, and no fixture does: one that does may want it after the test. Then it
    ends with the loop."""
    information = getattr(item, "_fixtureinfo", None)
    if information is None or "async_etcd" not in information.argnames:
        return False
    fixtures = itertools.chain.from_iterable(information.name2fixturedefs.values())
    return not any("async_etcd" in fixture.argnames for fixture in fixtures)


def _closing(test: Callable[..., Awaitable[object]]) -> Callable[..., Awaitable[object]]:
    @functools.wraps(test)
    async def run(**fixtures: Any) -> object:
        async with fixtures["async_etcd"]:
            return await test(**fixtures)

    return run


def pytest_collection_finish(session: pytest.Session) -> None:
    """The slow half of a first start, its imports, begins beside the first tests, if any test will want it."""
    is_wanted = any(_FIXTURES.intersection(getattr(item, "fixturenames", ())) for item in session.items)
    if is_wanted and not session.config.option.collectonly and not session.config.getoption("--etcd-endpoints"):
        from dualmode.embed.launcher import LAUNCHER

        LAUNCHER.prepare()


@pytest.fixture(scope="session")
def etcd_options() -> dict[str, Any]:
    """Options of the members, as `dualmode.Member` takes them. Define a fixture of this name to choose."""
    return {}


@pytest.fixture(scope="session")
def _etcd_members() -> Iterator[list[Kept[Member]]]:
    """The one that tests share; or none yet."""
    members: list[Kept[Member]] = []
    yield members
    _close(members)


@pytest.fixture(scope="session")
def _etcd_elsewhere(pytestconfig: pytest.Config) -> Elsewhere | None:
    endpoints = pytestconfig.getoption("--etcd-endpoints")
    if not endpoints:
        return None
    from dualmode.testing.elsewhere import Elsewhere

    if getattr(pytestconfig, "workerinput", {}).get("workercount", 1) > 1:
        raise pytest.UsageError("--etcd-endpoints: several workers would empty one etcd under each other's feet (-n 0)")
    return Elsewhere(endpoints)


@pytest.fixture
def etcd_member(
    _etcd_elsewhere: Elsewhere | None, _etcd_members: list[Kept[Member]], etcd_options: dict[str, Any]
) -> Member:
    """A member that is a cluster of its own, with an empty store."""
    if _etcd_elsewhere is not None:
        _etcd_elsewhere.empty()
        return cast("Member", _etcd_elsewhere)

    from dualmode import Member

    def mend(member: Member) -> None:
        member.thaw()
        member.start()

    return _as_new(_etcd_members, 1, mend, lambda: Member(**etcd_options), etcd_options)


@pytest.fixture
def etcd(etcd_member: Member) -> Iterator[Client]:
    """A client of an empty store."""
    with etcd_member.client() as client:
        yield client


@pytest.fixture
def async_etcd(etcd_member: Member) -> AsyncClient:
    """The same for tests on asyncio and trio: it is closed when the test ends."""
    return etcd_member.async_client()


@pytest.fixture(scope="session")
def _etcd_clusters() -> Iterator[list[Kept[Cluster]]]:
    clusters: list[Kept[Cluster]] = []
    yield clusters
    _close(clusters)


@pytest.fixture
def etcd_cluster(_etcd_clusters: list[Kept[Cluster]], etcd_options: dict[str, Any]) -> Cluster:
    """Three members with an empty store; what an earlier test did to them is mended."""
    from dualmode import Cluster

    def mend(cluster: Cluster) -> None:
        cluster.heal()
        for member in cluster.members:
            member.thaw()
        cluster.start()
        _ = cluster.leader  # waits for one

    return _as_new(_etcd_clusters, 3, mend, lambda: Cluster(**etcd_options), etcd_options)


def _as_new(
    kept: list[Kept[Shared]],
    size: int,
    mend: Callable[[Shared], None],
    make: Callable[[], Shared],
    options: dict[str, Any],
) -> Shared:
    """The one that earlier tests had, mended and emptied; or a new one. It has `size` members."""
    from dualmode import EtcdError, StartError
    from dualmode.testing.emptying import empty, is_marked

    for shared, client, made_with in list(kept):
        if made_with == options:
            # RuntimeError: a test has closed it.
            with suppress(EtcdError, StartError, TimeoutError, RuntimeError):
                mend(shared)
                empty(client)
                if not is_marked(client, size):
                    return shared
        _close(kept)
    shared = make()
    try:
        kept.append((shared, shared.start().client(), dict(options)))
    except BaseException:
        shared.close()
        raise
    return shared


def _close(kept: list[Kept[Shared]]) -> None:
    while kept:
        shared, client, _ = kept.pop()
        client.close()
        shared.close()
