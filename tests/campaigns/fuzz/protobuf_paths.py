"""The hand-written protobuf parsers: whatever they accept, the protobuf library reads with the same result."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import DecodeError

from dualmode.api import dualmodepb, leasepb, mvccpb, raftpb
from dualmode.api import etcdserverpb as pb
from dualmode.errors import TOO_MANY_OPERATIONS, RpcError, StorageError
from dualmode.member.state import lenient_decoding, missing_checks, requests
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.kv import fast_path
from dualmode.member.state.kv.transaction import Transaction, parse_transaction
from dualmode.raft.conf_change import ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2
from dualmode.raft.errors import ChangeDecodeError
from dualmode.rpc.decode import decode
from dualmode.runtime.varints import read_varint
from dualmode.storage import leases
from dualmode.storage.mvcc import keyvalue
from tests.campaigns.fuzz.inputs import REFUSED, first_byte, outcome

_MAX_OPERATIONS = 8
#: A comparison that makes a transaction long enough for its operations to be counted.
_PADDING = pb.TxnRequest(compare=[pb.Compare(key=bytes(17_000))]).SerializeToString()


def seeds() -> list[bytes]:
    put = pb.PutRequest(key=b"key", value=b"v" * 130)
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"v")) for key in (b"a", b"b", b"cc")]
    gets = [pb.RequestOp(request_range=pb.RangeRequest(key=key)) for key in (b"a", b"bb")]
    compares = [pb.Compare(key=b"a", target=2, mod_revision=300), pb.Compare(key=b"b", result=3, target=3, value=b"v")]
    nested = pb.RequestOp(request_txn=pb.TxnRequest(success=puts[:1]))
    txn = pb.TxnRequest(compare=compares, success=puts, failure=[gets[0], nested]).SerializeToString()
    swap = pb.TxnRequest(compare=compares[:1], success=puts[:1], failure=gets).SerializeToString()
    switch = dualmodepb.RestoreRequest(action=dualmodepb.RestoreRequest.SWITCH, id=9, staged_members=[1, 2**63])
    legacy = pb.Request(ID=1, Method="PUT", Path="/0/members/a1/attributes", Val='{"name":"m","clientURLs":["u"]}')
    inputs = {
        _check_request: [put.SerializeToString(), txn, swap, pb.TxnRequest(success=gets).SerializeToString()],
        _check_entry: [
            requests.encode(requests.PUT, put.SerializeToString(), 1 << 40),
            requests.encode(requests.TXN, txn, 1 << 50, Caller("alice", 7)),
            requests.encode(requests.TXN, swap, 1 << 50),
            requests.encode(requests.RESTORE, switch.SerializeToString(), 1 << 40, Caller("root", 7)),
            requests.encode(requests.DELETE_RANGE, b"\x0a\x01a", 1 << 20),
            requests.encode(requests.AUTH_USER_ADD, b"\x0a\x02\xfc\xfc", 1 << 20),
            missing_checks.encode(5, 1 << 20),
            legacy.SerializeToString(),
        ],
        _check_key_value: [keyvalue.encode(b"k", 2, 300, 4, b"v", -5), keyvalue.encode(b"k" * 130, 2, 2, 1, b"", 0)],
        _check_lease: [leases.encode_lease(leases.LeaseRow(-1, 60, 5))],
        _check_conf_change: [
            ConfChange(ConfChangeType.ADD_LEARNER_NODE, 2**63, b"{}", 7).encode(),
            ConfChangeV2((ConfChangeSingle(ConfChangeType.REMOVE_NODE, 2),), context=b"c").encode(),
        ],
        _check_counting: [swap, txn, swap + b"\x78\x01"],
    }
    return [bytes((_CHECKS.index(target),)) + data for target, examples in inputs.items() for data in examples]


def check(data: bytes) -> None:
    variant, message = first_byte(data)
    _CHECKS[variant % len(_CHECKS)](message)


def _library(message_class: Any, data: bytes) -> Any:
    """Return the library's reading of `data`, or REFUSED if it is malformed or a field has the wrong wire type."""
    return outcome(RpcError, decode, message_class, data)


def _has_padded_varint(data: bytes) -> bool:
    """Return whether a number may be padded beyond five bytes. The library refuses such lengths; etcd accepts them."""
    return any(
        min(data[start : start + 5]) > 0x7F and outcome(IndexError, read_varint, data, start) is not REFUSED
        for start in range(len(data) - 5)
    )


def _content(value: Any) -> Any:
    """Convert a parsed request to plain values that can be compared."""
    if isinstance(value, Transaction):
        compares = [(one.key, one.range_end, one.result, one.target, one.wanted) for one in value.compares]
        branches = [[(one.kind, _content(one.request)) for one in branch] for branch in (value.success, value.failure)]
        return compares, branches, value.is_too_long
    if isinstance(value, fast_path.SimplePut):
        return pb.PutRequest(key=value.key, value=value.value)
    if isinstance(value, fast_path.SimpleRange):
        return pb.RangeRequest(
            **{field.name: getattr(value, field.name) for field in pb.RangeRequest.DESCRIPTOR.fields}
        )
    if value is not None:
        value.DiscardUnknownFields()
    return value


def _check_request(data: bytes) -> None:
    put = fast_path.parse_put(data)
    txn = fast_path.parse_txn(data, _MAX_OPERATIONS)
    keys = fast_path.parse_gets(data, _MAX_OPERATIONS)
    if (put, txn, keys) == (None, None, None):
        return
    expected = _library(pb.TxnRequest if put is None else pb.PutRequest, data)
    if expected is REFUSED:
        assert _has_padded_varint(data)
    elif put is not None:
        assert _content(put) == expected
    elif txn is not None:
        assert _content(txn) == _content(parse_transaction(expected, _MAX_OPERATIONS))
    else:
        assert expected == pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=key)) for key in keys])


def _check_entry(data: bytes) -> None:
    decoded = outcome(DecodeError, requests.decode, data)
    outcome(DecodeError, lenient_decoding.read, data)
    expected = _library(pb.InternalRaftRequest, data)
    if expected is REFUSED or data.startswith(b"\x08"):  # A v2 request has no counterpart in the library's result.
        return
    if decoded is REFUSED and requests.lease_change(data) == (requests.RESTORE, 0):  # The library skips the step.
        return
    assert decoded.request_id == (expected.header.ID or expected.ID)
    assert decoded.caller.username == expected.header.username
    if isinstance(decoded.request, requests.PUT_TYPES):
        assert _content(decoded.request) == _content(expected.put)
    elif isinstance(decoded.request, Transaction):
        assert _content(decoded.request) == _content(parse_transaction(expected.txn))
        # No entry repeats a singular field, because etcd and dualmode serialize a transaction again to propose it.
        _, lenient = lenient_decoding.read(expected.SerializeToString())
        assert _content(lenient) == _content(decoded.request)


def _check_key_value(data: bytes) -> None:
    found = outcome(StorageError, keyvalue.fields, data)
    short = outcome(StorageError, keyvalue.key_revision_and_lease, data)
    assert (found is REFUSED) == (short is REFUSED)
    if found is REFUSED:
        return
    expected = _library(mvccpb.KeyValue, data)
    if expected is REFUSED:
        assert _has_padded_varint(data)
        return
    assert found == tuple(getattr(expected, name) for name in found._fields)
    assert (short[0], read_varint(short[1], 0)[0], short[2]) == (found.key, found.mod_revision % 2**64, found.lease)
    stored = keyvalue.encode(*found)
    assert stored == expected.SerializeToString()
    if all(found[:4]):  # The other readers rely on a put's record having a key and these three numbers.
        assert (keyvalue.key_of(stored), keyvalue.value_of(stored)) == (found.key, found.value)
        assert keyvalue.lease_of(stored) == found.lease
        assert keyvalue.without_value(stored) == keyvalue.encode(*found._replace(value=b""))


def _check_lease(data: bytes) -> None:
    found, expected = outcome(StorageError, leases.decode_lease, data), _library(leasepb.Lease, data)
    if found is not REFUSED and expected is not REFUSED:
        assert found == leases.LeaseRow(expected.ID, expected.TTL, expected.RemainingTTL)


def _check_conf_change(data: bytes) -> None:
    old, expected = outcome(ChangeDecodeError, ConfChange.decode, data), _library(raftpb.ConfChange, data)
    if old is not REFUSED and expected is not REFUSED:
        assert old == ConfChange(expected.type, expected.node_id, expected.context, expected.id)
    new, expected = outcome(ChangeDecodeError, ConfChangeV2.decode, data), _library(raftpb.ConfChangeV2, data)
    if new is not REFUSED and expected is not REFUSED:
        changes = tuple(ConfChangeSingle(change.type, change.node_id) for change in expected.changes)
        assert new == ConfChangeV2(changes, expected.transition, expected.context)


def _check_counting(data: bytes) -> None:
    def count(txn: Any) -> int:
        return len(txn.compare) + sum(1 + count(one.request_txn) for one in (*txn.success, *txn.failure))

    if (expected := _library(pb.TxnRequest, _PADDING + data)) is REFUSED:
        return
    assert decode(pb.TxnRequest, _PADDING + data, count(expected)) == expected
    assert outcome(TOO_MANY_OPERATIONS, decode, pb.TxnRequest, _PADDING + data, count(expected) - 1) is REFUSED


_CHECKS = (_check_request, _check_entry, _check_key_value, _check_lease, _check_conf_change, _check_counting)
