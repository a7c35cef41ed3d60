"""The requests of one run: the differential tests' generator, with a mix that the seed selects.

A run uses only some kinds of requests, options, keys and sizes. Without deletions the store fills up, without
compactions the history grows, and with three keys the clients conflict. A run with everything would reach none of this.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from tests.differential.accounts import ROOT, AuthGenerator
from tests.differential.operation import Operation
from tests.differential.operations import (
    KEYS,
    LEASE_IDS,
    KnownState,
    OperationGenerator,
    has_reversed_range,
    without_etcd_panics,
)
from tests.differential.services import ServiceGenerator
from tests.judge.traffic import Keys, Traffic

#: The factors by which a seed scales the frequency of a kind of request, and of an option.
_KIND_FACTORS: Final = (0, 0, 0.3, 1, 1, 4)
_OPTION_FACTORS: Final = (0, 0.3, 1, 1, 2)
_METHODS: Final = {
    pb.RangeRequest: "Range",
    pb.PutRequest: "Put",
    pb.DeleteRangeRequest: "DeleteRange",
    pb.TxnRequest: "Txn",
}


class SwarmGenerator(OperationGenerator):
    """A generator whose mix is drawn from `random`. It leaves out the RPCs named in `without`."""

    def __init__(self, random: Random, state: KnownState, without: frozenset[str], values: Sequence[bytes]) -> None:
        numbered = [b"n/%02d" % number for number in range(12, random.choice((12, 12, 30, 80)))]
        keys = sorted((*random.sample(KEYS, random.choice((4, 8, len(KEYS)))), *numbered))
        super().__init__(random, state, keys, random.sample(values, random.choice((2, 4, len(values)))))
        self._without = without
        self._option_factors = [random.choice(_OPTION_FACTORS) for _ in range(50)]
        self.auth = AuthGenerator(random, state.accounts)
        self._other_services = ServiceGenerator(random, LEASE_IDS, with_member_changes=True, is_only_client=False)
        few, many = Keys(tuple(keys[:4]), keys[0], keys[3] + b"\0"), Keys(tuple(keys), keys[0], keys[-1] + b"\0")
        self._traffic = Traffic(random, few, many, lambda: state.revision, history=20, compactions=0)
        self._sent = 0
        #: Whether the run starts by enabling authentication.
        self.uses_auth = random.random() < 0.4
        kinds: tuple[tuple[float, Callable[[], list[Operation]]], ...] = (
            (100, partial(self._one, self.put)),
            (60, partial(self._one, partial(self.range, any_enum=True))),
            (25, partial(self._one, self.delete_range)),
            (150, partial(self._one, self._typical)),
            (15, partial(self._one, self._several_puts)),
            (8, partial(self._one, self._several_gets)),
            (8, partial(self._one, self.wide_deletion)),
            (25, partial(self._one, self._page)),
            (20, partial(self._one, self._overlapping_operations)),
            (25, self.polls),
            (60, self.transactions),
            (25, self._range_stream),
            (8, lambda: [Operation("Compact", self._recent_compaction())]),
            (15, self.lease_grant),
            (8, self.lease_revoke),
            (8, self.lease_time_to_live),
            (4, lambda: [Operation("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=self.lease_id()))]),
            (2, lambda: [Operation("LeaseLeases", pb.LeaseLeasesRequest())]),
            (2, self.lease_edge),
            (5, lambda: [Operation("HashKV", pb.HashKVRequest(revision=max(0, self.revision())))]),
            (8, lambda: self._other_services.operations(lambda: "", "")),
            (1, lambda: self._other_services.alarm_group([])[:3]),
            (50 * self.uses_auth, self.auth.operations),
        )
        self._generators = [generate for _, generate in kinds]
        self._weights = [weight * random.choice(_KIND_FACTORS) for weight, _ in kinds]
        self._weights[0] = self._weights[0] or 20  # Every run writes.

    def operations(self) -> list[Operation]:
        """Return one operation, or a few that belong together."""
        (generate,) = self.rng.choices(self._generators, self._weights)
        caller = self.auth.caller()
        return [
            # Whether another user may name a reversed range depends on the shape of etcd's interval tree.
            Operation(one.method, one.request, user=ROOT if caller and has_reversed_range(one.request) else caller)
            for one in generate()
            if one.method not in self._without
        ]

    def learn(self, response: Any) -> None:
        """Record the keys in a response, so that later comparisons can succeed."""
        self._traffic.learn(response)

    def chance(self, percent: float) -> bool:
        """Return True with about this probability. The run scales all options of equal probability together."""
        return super().chance(percent * self._option_factors[int(percent)] if percent < 50 else percent)

    def _one(self, draw: Callable[[], Any]) -> list[Operation]:
        request = draw()
        return [Operation(_METHODS[type(request)], request)]

    def _typical(self) -> Any:
        """Return a request of the shapes that Kubernetes sends, most of which have a fast path."""
        self._sent += 1
        return self._traffic.draw(self._sent)

    def _some_keys(self) -> list[bytes]:
        return self.rng.sample(self.keys, self.rng.randint(1, min(len(self.keys), 40)))

    def _several_puts(self) -> Any:
        lease = self.rng.choice((0, 0, *sorted(self.state.leases)))
        puts = [pb.PutRequest(key=key, value=self.value(), lease=lease) for key in self._some_keys()]
        return pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])

    def _several_gets(self) -> Any:
        return pb.TxnRequest(success=[pb.RequestOp(request_range={"key": key}) for key in self._some_keys()])

    def _wide_range(self) -> dict[str, bytes]:
        first = self.rng.choice((self.keys[0], self.rng.choice(self.keys)))
        return {"key": first, "range_end": self.rng.choice((b"\0", self.keys[-1] + b"\0"))}

    def wide_deletion(self) -> Any:
        """Return a deletion of many keys: alone, alone in a transaction, or with other operations."""
        deletion = pb.DeleteRangeRequest(**self._wide_range(), prev_kv=self.chance(50))
        parts = [pb.RequestOp(request_delete_range=deletion)]
        if self.chance(70):
            parts.insert(self.rng.randrange(2), self.request_op(depth=2, put_keys=set()))
        return without_etcd_panics(pb.TxnRequest(success=parts)) if self.chance(60) else deletion

    def _overlapping_operations(self) -> Any:
        """Return a transaction that reads, deletes and puts one key in any order, which needs an open-ended range."""
        put = self.put()
        put.key = self.rng.choice(self.keys[-3:])
        parts = [
            pb.RequestOp(request_put=put),
            pb.RequestOp(request_delete_range={"key": put.key, "range_end": b"\0", "prev_kv": self.chance(50)}),
            pb.RequestOp(request_range=self._page()),
        ]
        return without_etcd_panics(pb.TxnRequest(success=self.rng.sample(parts, self.rng.randint(2, 3))))

    def _page(self) -> Any:
        """Return a page of a list, often at a recent revision that other pages share."""
        recent = max(1, self.state.revision - self.state.revision % 10)
        revision, limit = self.rng.choice((0, recent)), self.rng.choice((0, 1, 3, 3, 10))
        return pb.RangeRequest(**self._wide_range(), revision=revision, limit=limit, keys_only=self.chance(20))

    def _range_stream(self) -> list[Operation]:
        request = self._page()
        request.count_only = self.chance(10)
        return [Operation("RangeStream", request)]

    def _recent_compaction(self) -> Any:
        request = self.compaction()
        if self.chance(70):
            request.revision = max(1, self.state.revision - self.rng.choice((0, 1, 5, 20)))
        return request
