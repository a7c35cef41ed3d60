"""Decides: what is in log entries that members of etcd can read and protobuf's Python cannot.

A client can bring them into the log through a member of etcd, and who could not go on behind them would be lost:

- names that are no UTF-8 (`names.py`);
- unknown fields whose content makes no sense: etcd keeps them as they came;
- transactions nested deeper than 50. Protobuf follows messages to a depth of 100; etcd allows one in another as long
  as `--max-txn-ops` has room. They are taken apart by hand.
"""

from __future__ import annotations

from typing import Any, Final

from dualmode.api import etcdserverpb
from dualmode.member.state import names, wire_fields
from dualmode.member.state.kv.transaction import (
    TXN,
    UNLIMITED,
    Compare,
    Operation,
    Transaction,
    compare_of,
    operation_of,
)

#: Of an InternalRaftRequest, and of a RequestOp.
_TRANSACTION: Final = 6
_NESTED: Final = 4
#: Of a TxnRequest.
_COMPARE: Final = 1
_SUCCESS: Final = 2
_FAILURE: Final = 3


def read(data: bytes) -> tuple[Any, Transaction | None]:
    """The InternalRaftRequest, and its transaction, which is not in it. Raises `DecodeError` for what is none."""
    transaction = None
    others = []
    for field in wire_fields.read(data):
        if field[0] == _TRANSACTION:
            transaction = _parse(field[2])
        else:
            others.append(wire_fields.write(field))
    return _message(etcdserverpb.InternalRaftRequest, b"".join(others)), transaction


def _message(message_class: Any, data: bytes) -> Any:
    return message_class.FromString(names.readable(data, message_class.DESCRIPTOR))


def _parse(data: bytes) -> Transaction:
    compares: list[Compare] = []
    success: list[Operation] = []
    failure: list[Operation] = []
    for number, _, content in wire_fields.read(data):
        if number == _COMPARE:
            compares.append(compare_of(_message(etcdserverpb.Compare, content)))
        elif number in (_SUCCESS, _FAILURE):
            (success if number == _SUCCESS else failure).append(_operation(content))
    return Transaction(compares, success, failure)


def _operation(data: bytes) -> Operation:
    for number, _, content in wire_fields.read(data):
        if number == _NESTED:
            return Operation(TXN, _parse(content))
    return operation_of(_message(etcdserverpb.RequestOp, data), UNLIMITED)
