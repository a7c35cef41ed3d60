"""The members and clusters that the tests of one process share."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from dualmode import Client, EtcdError, StartError
from dualmode.embed.member import Member
from dualmode.testing.reset import empty, needs_replacing, restore_member, start_afresh

Shared = TypeVar("Shared")
#: The errors of a reset. RuntimeError means that a test has closed the member.
_FAILURES = (EtcdError, StartError, TimeoutError, RuntimeError)
_URL_OPTIONS = ("listen_client_urls", "listen_peer_urls")


@dataclass
class _Started(Generic[Shared]):
    """A started member or cluster, the client that resets it, and the options that it was requested with."""

    shared: Shared
    client: Client
    options: dict[str, Any]

    def close(self) -> None:
        server: Any = self.shared
        self.client.close()
        server.close()


def _start(shared: Any, options: dict[str, Any]) -> _Started[Any]:
    try:
        return _Started(shared, shared.start().client(), dict(options))
    except BaseException:
        shared.close()
        raise


class Pool(Generic[Shared]):
    """One member or cluster at a time, which is reset for each test and replaced if that fails."""

    def __init__(self, create: Callable[..., Shared], size: int, restore: Callable[[Shared, Client], bool]) -> None:
        """`restore` makes the `size` members run again, and returns whether that has emptied them too."""
        self._create = create
        self._size = size
        self._restore = restore
        self._kept: _Started[Shared] | None = None

    def empty_one(self, options: dict[str, Any]) -> Shared:
        """Return a running member or cluster with these options and an empty store."""
        if self._kept is not None and self._kept.options == options and self._reset(self._kept):
            return self._kept.shared
        self.close()
        self._kept = _start(self._create(**options), options)
        return self._kept.shared

    def close(self) -> None:
        """Stop the member or cluster."""
        kept, self._kept = self._kept, None
        if kept is not None:
            kept.close()

    def _reset(self, kept: _Started[Shared]) -> bool:
        with suppress(*_FAILURES):
            if self._restore(kept.shared, kept.client):
                return True
            empty(kept.client)
            return not needs_replacing(kept.client, self._size)
        return False


class MemberPool(Pool[Member]):
    """A pool of members, one of which can be lent for the whole session and then keeps its URL."""

    def __init__(self) -> None:
        super().__init__(Member, 1, restore_member)
        self._lent: _Started[Member] | None = None

    def lend(self, options: dict[str, Any]) -> Member:
        """Return an empty member that `empty_one` also returns for these options, until `take_back`."""
        member = self.empty_one(options)
        self._lent, self._kept = self._kept, None
        return member

    def take_back(self) -> None:
        """Stop the member that was lent."""
        lent, self._lent = self._lent, None
        if lent is not None:
            lent.close()

    def empty_one(self, options: dict[str, Any]) -> Member:
        lent = self._lent
        if lent is None or lent.options != options:
            return super().empty_one(options)
        if self._reset(lent):
            return lent.shared
        with suppress(*_FAILURES):
            if start_afresh(lent.shared):
                return lent.shared
        lent.close()
        # Fixtures of a wider scope keep the object. Their clients need its cluster ID, which depends on the peer URLs.
        chosen = {name: urls for name, urls in lent.shared._plan.options.items() if name in _URL_OPTIONS}
        lent.shared._replace(options | chosen)
        self._lent = _start(lent.shared, options)
        return self._lent.shared
