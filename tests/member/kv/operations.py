"""Builders for the operations of a transaction."""

from typing import Any

from dualmode.api import etcdserverpb as pb


def put(key: bytes = b"k", **fields: Any) -> Any:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, **fields))


def delete(key: bytes, range_end: bytes = b"") -> Any:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=range_end))


def get(key: bytes = b"k", **fields: Any) -> Any:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, **fields))


def nested(then: list[Any], otherwise: list[Any] | None = None) -> Any:
    return pb.RequestOp(request_txn=pb.TxnRequest(success=then, failure=otherwise or []))
