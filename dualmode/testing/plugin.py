"""The fixtures `etcd`, `async_etcd`, `etcd_member` and `etcd_cluster`.

pytest loads this plugin in every project that has the package installed. It therefore imports nothing, starts nothing
and changes no test unless one of its own fixtures is requested. Members are shared by the tests of one process and
reset before each test.
"""

from __future__ import annotations

import functools
import inspect
import itertools
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar, cast

import pytest

from dualmode.testing.former_option import DESTINATION, OPTION, FormerOption, is_defined

if TYPE_CHECKING:
    from dualmode import AsyncClient, Client, Cluster, Member
    from dualmode.testing.external import ExternalMember

Shared = TypeVar("Shared", "Member", "Cluster")
#: A member or cluster, the client that resets it, and the options that it was created with.
Kept = tuple[Shared, "Client", dict[str, Any]]


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add `--dualmode-endpoints`, and also `--etcd-endpoints` if the project has loaded this plugin by name."""
    _add_option(parser, "--dualmode-endpoints")
    pluginmanager.register(FormerOption(parser))
    if pluginmanager.has_plugin(__name__):
        _add_option(parser, OPTION)


@pytest.hookimpl(hookwrapper=True)
def pytest_load_initial_conftests(parser: pytest.Parser, args: list[str]) -> Generator[None, object, None]:
    """Add `--etcd-endpoints` if it is used and the project has not defined an option of that name itself."""
    yield
    if any(argument.partition("=")[0] == OPTION for argument in args) and not is_defined(parser):
        _add_option(parser, OPTION)


def _add_option(parser: pytest.Parser, name: str) -> None:
    parser.getgroup("dualmode").addoption(
        name,
        dest=DESTINATION,
        metavar="URL[,URL]",
        help="use an existing etcd for the `etcd` and `async_etcd` fixtures; it must be empty, and the tests empty it",
    )


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Close the `async_etcd` client inside the test's own event loop, whichever plugin runs that loop."""
    for item in items:
        if _is_only_user_of_async_etcd(item) and inspect.iscoroutinefunction(test := getattr(item, "obj", None)):
            item.obj = _closing(test)  # type: ignore[attr-defined]


def _is_only_user_of_async_etcd(item: pytest.Item) -> bool:
    """Return whether a test requests this plugin's `async_etcd`, and no fixture does, which might use it later."""
    information = getattr(item, "_fixtureinfo", None)
    if information is None or "async_etcd" not in information.argnames:
        return False
    definitions = information.name2fixturedefs.get("async_etcd")
    if not definitions or getattr(definitions[-1].func, "__module__", None) != __name__:
        return False
    fixtures = itertools.chain.from_iterable(information.name2fixturedefs.values())
    return not any("async_etcd" in fixture.argnames for fixture in fixtures)


def _closing(test: Callable[..., Awaitable[object]]) -> Callable[..., Awaitable[object]]:
    @functools.wraps(test)
    async def run(**fixtures: Any) -> object:
        async with fixtures["async_etcd"]:
            return await test(**fixtures)

    return run


@pytest.fixture(scope="session")
def etcd_options() -> dict[str, Any]:
    """The keyword arguments of the fixtures' `dualmode.Member`s. Override this fixture to change them."""
    return {}


@pytest.fixture(scope="session")
def _etcd_members() -> Iterator[list[Kept[Member]]]:
    members: list[Kept[Member]] = []
    yield members
    _close(members)


@pytest.fixture(scope="session")
def _etcd_clusters() -> Iterator[list[Kept[Cluster]]]:
    clusters: list[Kept[Cluster]] = []
    yield clusters
    _close(clusters)


@pytest.fixture(scope="session")
def _etcd_external(pytestconfig: pytest.Config) -> ExternalMember | None:
    endpoints = pytestconfig.getoption(DESTINATION)
    if not endpoints:
        return None
    from dualmode.testing.external import ExternalMember

    if getattr(pytestconfig, "workerinput", {}).get("workercount", 1) > 1:
        raise pytest.UsageError("parallel workers would delete each other's keys in the existing etcd; pass -n 0")
    return ExternalMember(endpoints)


@pytest.fixture
def etcd_member(
    _etcd_external: ExternalMember | None, _etcd_members: list[Kept[Member]], etcd_options: dict[str, Any]
) -> Member:
    """A single-member cluster with an empty store. It has no history either, unless a watch is still open."""
    if _etcd_external is not None:
        _etcd_external.empty()
        return cast("Member", _etcd_external)

    from dualmode import Member
    from dualmode.testing.reset import restore_member

    return _reset_or_create(_etcd_members, 1, restore_member, lambda: Member(**etcd_options), etcd_options)


@pytest.fixture
def etcd(etcd_member: Member) -> Iterator[Client]:
    """A `dualmode.Client` of an empty store."""
    with etcd_member.client() as client:
        yield client


@pytest.fixture
def async_etcd(etcd_member: Member) -> AsyncClient:
    """A `dualmode.AsyncClient` of an empty store, for asyncio and trio tests."""
    return etcd_member.async_client()


@pytest.fixture
def etcd_cluster(_etcd_clusters: list[Kept[Cluster]], etcd_options: dict[str, Any]) -> Cluster:
    """A healthy three-member cluster with an empty store."""
    from dualmode import Cluster
    from dualmode.testing.reset import restore_cluster

    return _reset_or_create(_etcd_clusters, 3, restore_cluster, lambda: Cluster(**etcd_options), etcd_options)


def _reset_or_create(
    kept: list[Kept[Shared]],
    size: int,
    restore: Callable[[Shared, Client], bool],
    create: Callable[[], Shared],
    options: dict[str, Any],
) -> Shared:
    """Return the `size` members of earlier tests after resetting them, or new ones if that is not possible."""
    from dualmode import EtcdError, StartError
    from dualmode.testing.reset import empty, needs_replacing

    for shared, client, created_with in list(kept):
        if created_with == options:
            with suppress(EtcdError, StartError, TimeoutError, RuntimeError):  # RuntimeError: a test has closed it
                if restore(shared, client):
                    return shared
                empty(client)
                if not needs_replacing(client, size):
                    return shared
        _close(kept)
    shared = create()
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
