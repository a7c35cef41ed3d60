"""A sequential model of etcd's KV API.

It is written independently of the product's store, so that the two do not share bugs.
"""

from __future__ import annotations

import operator
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from tests.judge.ranges import range_response
from tests.judge.store import Change, Store

_FIELDS: Final = {
    pb.Compare.VERSION: "version",
    pb.Compare.CREATE: "create_revision",
    pb.Compare.MOD: "mod_revision",
    pb.Compare.VALUE: "value",
    pb.Compare.LEASE: "lease",
}
_RELATIONS: Final = {
    pb.Compare.EQUAL: operator.eq,
    pb.Compare.NOT_EQUAL: operator.ne,
    pb.Compare.GREATER: operator.gt,
    pb.Compare.LESS: operator.lt,
}


class Model:
    """The keys at `revision`, and the changes that requests make to them."""

    def __init__(self, store: Store, revision: int) -> None:
        self._store = store
        self._revision = revision
        self._changed: dict[bytes, Any] = {}
        self.changes: list[Change] = []

    def execute(self, request: Any) -> Any:
        """Execute a request and return its response, without a header."""
        if isinstance(request, pb.PutRequest):
            return self._put(request)
        if isinstance(request, pb.DeleteRangeRequest):
            found = self.select(request)
            for kv in found:
                self.delete(kv.key)
            return pb.DeleteRangeResponse(deleted=len(found), prev_kvs=found if request.prev_kv else [])
        if isinstance(request, pb.RangeRequest):
            return range_response(request, self.select(request))
        assert isinstance(request, pb.TxnRequest), request
        return self._txn(request)

    def _get(self, key: bytes) -> Any:
        return self._changed[key] if key in self._changed else self._store.get(key, self._revision)

    def select(self, request: Any) -> list[Any]:
        """Return the KeyValues in a request's range, in key order."""
        if not request.range_end:
            kv = self._get(request.key)
            return [] if kv is None else [kv]
        keys = self._store.keys_between(request.key, request.range_end)
        added = [key for key in self._changed if request.key <= key < request.range_end and key not in keys]
        found = map(self._get, sorted((*keys, *added)) if added else keys)
        return [kv for kv in found if kv is not None]

    def _put(self, request: Any) -> Any:
        before, revision = self._get(request.key), self._revision + 1
        kv = mvccpb.KeyValue(
            key=request.key,
            create_revision=revision if before is None else before.create_revision,
            mod_revision=revision,
            version=1 if before is None else before.version + 1,
            value=request.value,
            lease=request.lease,
        )
        self._changed[request.key] = kv
        self.changes.append((request.key, False, kv.SerializeToString()))
        return pb.PutResponse(prev_kv=before if request.prev_kv else None)

    def delete(self, key: bytes) -> None:
        self._changed[key] = None
        tombstone = mvccpb.KeyValue(key=key, mod_revision=self._revision + 1)
        self.changes.append((key, True, tombstone.SerializeToString()))

    def _txn(self, request: Any) -> Any:
        holds = all(self._holds(compare) for compare in request.compare)
        response = pb.TxnResponse(succeeded=holds)
        for part in request.success if holds else request.failure:
            kind = part.WhichOneof("request")
            result = self.execute(getattr(part, kind))
            getattr(response.responses.add(), kind.replace("request", "response")).CopyFrom(result)
        return response

    def _holds(self, compare: Any) -> bool:
        kv, field = self._get(compare.key), _FIELDS[compare.target]
        if kv is None and field == "value":
            return False
        found = 0 if kv is None else getattr(kv, field)
        return _RELATIONS[compare.result](found, getattr(compare, field))
