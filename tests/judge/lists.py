"""A client that lists keys and then watches from the next revision, as Kubernetes does.

Its cache must always equal the store at the revision that it has reached.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from tests.judge.calls import ask
from tests.judge.clientv3 import ClientV3
from tests.judge.json_client import JsonClient
from tests.judge.linearizability import Judge
from tests.judge.operations import Ending, Operation
from tests.judge.programs import LISTED
from tests.judge.watches import Stream, take, wait_for
from tests.sim.trace import Violation
from tests.sim.watch_check import WatchCheck

_TIMEOUT_SECONDS: Final = 5.0


class Informer(Stream):
    """Lists by a random method, watches for a few seconds, and lists again."""

    def __init__(self, judge: Judge, targets: list[str], dice: random.Random) -> None:
        self._v3, self._json = ClientV3(targets), JsonClient(targets)
        super().__init__(self._v3, dice, longest_seconds=4.0)
        self._judge = judge
        self._keys: dict[bytes, Any] = {}
        self._check: WatchCheck
        self._ways = (self._by_stream, self._by_stream, self._by_pages, self._at_once, self._by_json)

    def listen(self) -> None:
        """See Stream."""
        listed = self._dice.choice(self._ways)()
        if listed is not None:
            revision, kvs = listed
            self._keys = {kv.key: kv for kv in kvs}
            self._check = WatchCheck(self._judge.store, *LISTED.ends, revision + 1, ())
            super().listen()
            self._compare()

    def request(self) -> Any:
        """See Stream."""
        return self._check.request(0)

    def take(self, response: Any) -> None:
        """See Stream."""
        take(self._judge, self._check, response)
        for event in response.events:
            if event.type == event.DELETE:
                self._keys.pop(event.kv.key, None)
            else:
                self._keys[event.kv.key] = event.kv

    def _compare(self) -> None:
        if self._check.compactions:
            return  # The client knows that it has missed events.
        store, revision = self._judge.store, self._check.next_revision - 1
        wait_for(self._judge, revision)
        with self._judge.lock:
            due = {kv.key: kv for kv in store.between(*LISTED.ends, revision)}
            if self._keys != due:
                wrong = [key for key in self._keys | due if self._keys.get(key) != due.get(key)]
                raise Violation(f"who listed and watched up to {revision} has other values of {wrong[:5]}")
            self._judge.counts["lists that were watched on"] += 1

    # --- Ways to list ---------------------------------------------------------------------------------------------

    def _ask(self, call: Callable[[Any], Any], way: str = "", **fields: Any) -> Operation:
        request = pb.RangeRequest(**({"key": LISTED.low, "range_end": LISTED.high} | fields))
        return ask(self._judge, call, lambda _: request, way)

    def _whole(self, call: Callable[[Any], Any], way: str = "") -> tuple[int, Any] | None:
        operation = self._ask(call, way)
        return (operation.revision, operation.response.kvs) if operation.ending is Ending.DONE else None

    def _by_stream(self) -> tuple[int, Any] | None:
        pause_seconds = self._dice.choice((0.0, 0.0, 0.05))
        return self._whole(
            lambda request: self._v3.range_stream(request, _TIMEOUT_SECONDS, pause_seconds), "RangeStream of "
        )

    def _at_once(self) -> tuple[int, Any] | None:
        return self._whole(self._call_v3)

    def _call_v3(self, request: Any) -> Any:
        return self._v3.call(request, _TIMEOUT_SECONDS)

    def _by_json(self) -> tuple[int, Any] | None:
        return self._whole(lambda request: self._json.call(request, _TIMEOUT_SECONDS), "JSON of ")

    def _by_pages(self) -> tuple[int, Any] | None:
        """List page by page, all at the revision of the first page."""
        key, revision, kvs = LISTED.low, 0, []
        while True:
            page = self._ask(self._call_v3, key=key, revision=revision, limit=250)
            if page.ending is not Ending.DONE:
                return None
            revision = revision or page.revision
            kvs += page.response.kvs
            if not page.response.more:
                return revision, kvs
            key = kvs[-1].key + b"\0"
