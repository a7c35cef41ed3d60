"""The model of a Range: filtering, sorting and limiting."""

from __future__ import annotations

from typing import Any, Final

from dualmode.api import etcdserverpb as pb

_FIELDS: Final = {
    pb.RangeRequest.KEY: "key",
    pb.RangeRequest.VERSION: "version",
    pb.RangeRequest.CREATE: "create_revision",
    pb.RangeRequest.MOD: "mod_revision",
    pb.RangeRequest.VALUE: "value",
}


def range_response(request: Any, found: list[Any]) -> Any:
    """Return the response, without a header, for the KeyValues `found` in key order. All of them are counted."""
    if request.count_only:
        return pb.RangeResponse(count=len(found))
    wanted = ordered(request, [kv for kv in found if _passes(request, kv)])
    kept = wanted[: request.limit] if request.limit else wanted
    response = pb.RangeResponse(kvs=kept, count=len(found), more=len(kept) < len(wanted))
    if request.keys_only:
        for kv in response.kvs:
            kv.ClearField("value")
    return response


def _passes(request: Any, kv: Any) -> bool:
    return (
        kv.mod_revision >= request.min_mod_revision
        and kv.create_revision >= request.min_create_revision
        and (not request.max_mod_revision or kv.mod_revision <= request.max_mod_revision)
        and (not request.max_create_revision or kv.create_revision <= request.max_create_revision)
    )


def ordered(request: Any, kvs: list[Any]) -> list[Any]:
    """Sort as requested. Ties stay in key order here, while etcd leaves their order unspecified."""
    return sorted(kvs, key=lambda kv: rank(request, kv), reverse=request.sort_order == pb.RangeRequest.DESCEND)


def rank(request: Any, kv: Any) -> Any:
    """Return the value by which a KeyValue is sorted."""
    return getattr(kv, _FIELDS[request.sort_target])


def is_equal_except_for_ties(request: Any, actual: Any, expected: Any, found: list[Any]) -> bool:
    """Return whether two responses differ only in the order of ties, or in which ties a limit cuts off."""
    by_key = {kv.key: kv for kv in found}
    return (
        (actual.count, actual.more) == (expected.count, expected.more)
        and [rank(request, kv) for kv in actual.kvs] == [rank(request, kv) for kv in expected.kvs]
        and all(by_key.get(kv.key) == kv for kv in actual.kvs)
        and len({kv.key for kv in actual.kvs}) == len(actual.kvs)
    )
