"""The load of a Kubernetes control plane: compare-and-swaps of a fixed set of objects, watched with `prev_kv`.

A *turnover* is as many updates as there are objects. The history is compacted after each, so that at its largest it is
as large as the live objects.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Final

from benchmarks.dataset import END, MB, PREFIX, Values, make_keys, write_all
from benchmarks.load.result import LoadFailedError, Result
from benchmarks.load.session import READY, Script, Session
from benchmarks.reference.loads import client_context
from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import connect
from tests.harness.servers import Server

_CONNECTIONS, _STREAMS = 6, 4
_TIMEOUT_SECONDS: Final = 120.0


class ControlPlane:
    """One client of `members`, which has a watch of all objects at each of them."""

    def __init__(
        self, members: Sequence[Server], values: Values, megabytes: int, existing: dict[bytes, int] | None = None
    ) -> None:
        """Write objects of `megabytes` in total, unless the revisions of `existing` ones are given.

        Raises `LoadFailedError`.
        """
        self._members, self._values = members, values
        self._context = client_context(members[0].tls) if members[0].tls else None
        self.keys = list(existing) if existing else make_keys(megabytes * MB // values.mean_bytes)
        self._revisions = existing or write_all(members[0].target, self.keys, values, self._context)
        self._session: Session | None = None

    @property
    def revision(self) -> int:
        """The revision of the last acknowledged write."""
        return max(self._revisions.values())

    def rewrite(self) -> None:
        """Add the history of a turnover quickly, outside `connected`: in large transactions that nothing watches."""
        keys = Random(3).sample(self.keys, len(self.keys))
        self._revisions = write_all(self._members[0].target, keys, self._values, self._context)

    @contextlib.contextmanager
    def connected(self, per_second: float) -> Iterator[None]:
        """Let the block call `update` and `turn_over`. With a rate of 0, updates run as fast as possible."""
        targets, numbers = [member.target for member in self._members], itertools.count()
        watch = pb.WatchCreateRequest(key=PREFIX, range_end=END, prev_kv=True)
        watch.start_revision = self.revision + 1  # A follower may still be applying the objects.
        with Session(
            targets,
            lambda: self._updates(next(numbers)),
            _CONNECTIONS,
            _STREAMS,
            context=self._context,
            per_second=per_second,
        ) as self._session:
            self._session.watch([[watch]] * len(targets), len(targets))
            yield

    def update(self, is_done: Callable[[], bool], min_updates: int = 0) -> Result:
        """Update objects until `is_done` returns True. Raises `LoadFailedError` if a call fails or an event is lost."""
        session = self._session
        assert session is not None, "call this inside `connected`"
        return session.run(lambda: session.started >= min_updates and is_done())

    def turn_over(self) -> Result:
        """Run one turnover, and request the compaction of its history."""
        result = self.update(lambda: True, len(self.keys))
        with connect(self._members[0]) as client:
            client.call("Compact", pb.CompactionRequest(revision=self.revision), _TIMEOUT_SECONDS)
        return result

    def _updates(self, number: int) -> Script:
        rng, own_keys = Random(number), self.keys[number :: _CONNECTIONS * _STREAMS]
        while True:
            yield READY
            key, request = rng.choice(own_keys), pb.TxnRequest()
            request.compare.add(key=key, target=pb.Compare.MOD, mod_revision=self._revisions[key])
            request.success.add(request_put=pb.PutRequest(key=key, value=self._values.make(rng)))
            request.failure.add(request_range=pb.RangeRequest(key=key))
            response = pb.TxnResponse.FromString((yield "KV/Txn", request))
            if not response.succeeded:
                raise LoadFailedError(f"{key.decode()} has another revision than its only writer gave it")
            self._revisions[key] = response.header.revision
