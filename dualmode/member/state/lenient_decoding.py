"""Decoding of log entries that etcd accepts but Python's protobuf rejects.

A client can write such an entry through an etcd member, and a member that could not apply it would be stuck. There are
three cases:

- Names that are not UTF-8 (see `names`).
- Unknown fields with malformed content, which etcd passes on unchanged.
- Transactions nested more than 50 deep, which exceeds protobuf's recursion limit. They are parsed by hand.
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

#: The field numbers of the transaction in an InternalRaftRequest and in a RequestOp.
_TRANSACTION: Final = 6
_NESTED: Final = 4
#: The field numbers of a TxnRequest.
_COMPARE: Final = 1
_SUCCESS: Final = 2
_FAILURE: Final = 3


def read(data: bytes) -> tuple[Any, Transaction | None]:
    """Return the InternalRaftRequest without its transaction, and that transaction or None. Raises `DecodeError`."""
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
