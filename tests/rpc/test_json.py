"""JSON encoding and decoding, checked against protobuf's json_format and the behaviour of etcd's gateway."""

from __future__ import annotations

import contextlib
import json
from typing import Any

import pytest
from google.protobuf import json_format
from hypothesis import given, settings
from hypothesis import strategies as st

from dualmode.api import authpb, etcdserverpb, mvccpb, v3electionpb
from dualmode.api import etcdserverpb as pb
from dualmode.api.protobuf_versions import is_repeated
from dualmode.errors import Code, RpcError
from dualmode.rpc.gateway.json_decode import decode
from dualmode.rpc.gateway.json_encode import encode

MESSAGES = [
    etcdserverpb.TxnRequest,
    etcdserverpb.TxnResponse,
    etcdserverpb.RangeRequest,
    etcdserverpb.WatchResponse,
    etcdserverpb.LeaseTimeToLiveResponse,
    etcdserverpb.MemberListResponse,
    etcdserverpb.StatusResponse,
    etcdserverpb.HashKVResponse,
    etcdserverpb.AuthRoleGetResponse,
    etcdserverpb.AlarmResponse,
    etcdserverpb.WatchCreateRequest,
    v3electionpb.LeaderResponse,
]

_BY_TYPE = {
    "bytes": st.binary(max_size=6),
    "string": st.text(st.characters(exclude_categories=["Cs"]), max_size=6),
    "bool": st.booleans(),
    "int64": st.integers(-(1 << 63), (1 << 63) - 1),
    "uint64": st.integers(0, (1 << 64) - 1),
    "uint32": st.integers(0, (1 << 32) - 1),
}
_TYPE_NAMES = {12: "bytes", 9: "string", 8: "bool", 3: "int64", 4: "uint64", 13: "uint32"}


def contents(descriptor: Any, depth: int = 3) -> st.SearchStrategy[dict[str, Any]]:
    """Generate arguments for a message class: arbitrary fields and values, and one field of each oneof."""
    fields = {}
    for field in descriptor.fields:
        if field.type == field.TYPE_MESSAGE:
            if depth == 0:
                continue
            value: st.SearchStrategy[Any] = contents(field.message_type, depth - 1)
        elif field.type == field.TYPE_ENUM:
            value = st.sampled_from([*(number.number for number in field.enum_type.values), 77])
        else:
            value = _BY_TYPE[_TYPE_NAMES[field.type]]
        fields[field.name] = st.lists(value, max_size=2) if is_repeated(field) else value

    def one_of_each(arguments: dict[str, Any]) -> dict[str, Any]:
        for oneof in descriptor.oneofs:
            for field in [field for field in oneof.fields if field.name in arguments][1:]:
                del arguments[field.name]
        return arguments

    return st.fixed_dictionaries({}, optional=fields).map(one_of_each)


@pytest.mark.slow
@settings(max_examples=25)
@pytest.mark.parametrize("message_class", MESSAGES, ids=lambda message_class: message_class.DESCRIPTOR.name)
@given(data=st.data())
def test_the_codec_agrees_with_json_format(message_class: Any, data: st.DataObject) -> None:
    message = message_class(**data.draw(contents(message_class.DESCRIPTOR)))
    text = encode(message)
    assert json.loads(text) == json_format.MessageToDict(message, preserving_proto_field_name=True)
    assert decode(message_class, text.encode()) == message
    camel = json_format.MessageToJson(message).encode()
    assert decode(message_class, camel) == message


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (
            pb.PutResponse(header=pb.ResponseHeader(cluster_id=14443903163313418560, revision=10)),
            '{"header":{"cluster_id":"14443903163313418560","revision":"10"}}',
        ),
        (pb.RangeResponse(), "{}"),
        (pb.RangeResponse(header={}), '{"header":{}}'),
        (pb.HashKVResponse(hash=4294967295, hash_revision=3), '{"hash":4294967295,"hash_revision":"3"}'),
        (pb.LeaseGrantResponse(ID=7, TTL=-1), '{"ID":"7","TTL":"-1"}'),
        (
            pb.Member(clientURLs=['http://a"\\\n\u2028ä'], isLearner=True),
            '{"clientURLs":["http://a\\"\\\\\\n\u2028ä"],"isLearner":true}',
        ),
        (mvccpb.Event(type=1, kv={"key": b"\xff\xfe\xfd"}), '{"type":"DELETE","kv":{"key":"//79"}}'),
        (mvccpb.Event(type=9), '{"type":9}'),
        (pb.RequestOp(request_range={}), '{"request_range":{}}'),
        (pb.Compare(version=0), '{"version":"0"}'),
    ],
)
def test_messages_are_encoded_to_the_expected_text(message: Any, text: str) -> None:
    """As in etcd's gateway, 64-bit integers are strings, bytes are base64, enums are names and defaults are omitted."""
    assert encode(message) == text


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (b"", pb.RangeRequest()),
        (b" \n", pb.RangeRequest()),
        (b"{}", pb.RangeRequest()),
        (b'\r\n\t {"limit":1} and more', pb.RangeRequest(limit=1)),
        (b'{"key":"//79"}', pb.RangeRequest(key=b"\xff\xfe\xfd")),
        (b'{"key":"__79"}', pb.RangeRequest(key=b"\xff\xfe\xfd")),
        (b'{"key":"YQ"}', pb.RangeRequest(key=b"a")),
        (b'{"key":"aGVs\\nbG8=\\r\\n"}', pb.RangeRequest(key=b"hello")),
        (b'{"key":"__79\\nYQ"}', pb.RangeRequest(key=b"\xff\xfe\xfda")),
        (b'\xef\xbb\xbf{"limit":5}', pb.RangeRequest(limit=5)),
        ('{"limit":5}'.encode("utf-16"), pb.RangeRequest(limit=5)),
        ('{"limit":5}'.encode("utf-16-be"), pb.RangeRequest(limit=5)),
        (b'{"key":"YQ=="}', pb.RangeRequest(key=b"a")),
        (b'{"range_end":"YQ=="}', pb.RangeRequest(range_end=b"a")),
        (b'{"rangeEnd":"YQ=="}', pb.RangeRequest(range_end=b"a")),
        (b'{"limit":"5","revision":6}', pb.RangeRequest(limit=5, revision=6)),
        (b'{"limit":1e3,"revision":2.0}', pb.RangeRequest(limit=1000, revision=2)),
        (b'{"limit":"1e3"}', pb.RangeRequest(limit=1000)),
        (b'{"limit":9007199254740993.0}', pb.RangeRequest(limit=9007199254740993)),
        (b'{"limit":"-7.587848390938572291E+18"}', pb.RangeRequest(limit=-7587848390938572291)),
        (b'{"limit":90071992547409930e-1}', pb.RangeRequest(limit=9007199254740993)),
        (b'{"limit":-0.0,"revision":0e999999999}', pb.RangeRequest()),
        (b'{"nobody":1e999999999999,"limit":1}', pb.RangeRequest(limit=1)),
        (b'{"limit":null,"key":null}', pb.RangeRequest()),
        (b'{"nobody":{"knows":[1]},"limit":1}', pb.RangeRequest(limit=1)),
        (b'{"nobody":1,"nobody":2,"limit":1}', pb.RangeRequest(limit=1)),
        (b'{"sort_order":"DESCEND","sort_target":3}', pb.RangeRequest(sort_order=2, sort_target=3)),
        (b'{"serializable":true}', pb.RangeRequest(serializable=True)),
    ],
)
def test_accepted_input_is_decoded(text: bytes, message: Any) -> None:
    """Decoding is lenient: it accepts any base64 variant, UTF-16, camelCase names and any spelling of an integer.

    It ignores nulls, unknown fields and text after the object.
    """
    assert decode(pb.RangeRequest, text) == message


def test_an_empty_json_object_selects_its_oneof_field() -> None:
    assert decode(pb.WatchRequest, b'{"progress_request":{}}').WhichOneof("request_union") == "progress_request"


@pytest.mark.usefixtures("deep_recursion")
@pytest.mark.parametrize(
    ("message_class", "text", "expected"),
    [
        (pb.RangeRequest, b"{", "unexpected EOF"),
        (pb.RangeRequest, b"\xff", "json: "),
        (pb.RangeRequest, b'{"limit":"1",\n}', "json: trailing comma before } (line 2 column 1)"),
        (pb.RangeRequest, b'# {"limit":"1"}', "json: Expecting value, not '#' (line 1 column 1)"),
        (pb.RangeRequest, b'{"limit":1 "key":""}', "not '\"' (line 1 column 12)"),
        (pb.RangeRequest, b"[]", "json: an object is expected, not an array"),
        (pb.RangeRequest, b"NaN", "json: NaN is not JSON"),
        (pb.RangeRequest, b'{"limit":' + b"9" * 5000 + b"}", "json: "),
        (pb.RangeRequest, b'{"limit":9223372036854775808}', "limit: the number is not between"),
        (pb.RangeRequest, b'{"limit":1.5}', "limit: an integer is expected"),
        (pb.RangeRequest, b'{"limit":true}', "limit: an integer is expected, not true or false"),
        (pb.RangeRequest, b'{"limit":"x"}', "limit: an integer is expected, not this string"),
        (pb.RangeRequest, b'{"limit":{}}', "limit: an integer is expected, not an object"),
        (pb.RangeRequest, b'{"limit":9007199254740992.5}', "limit: an integer is expected"),
        (pb.RangeRequest, b'{"limit":1e-999999999}', "limit: an integer is expected"),
        (pb.RangeRequest, b'{"limit":1e999999999}', "limit: the number is not between"),
        (pb.RangeRequest, b'{"limit":9223372036854775808.0}', "limit: the number is not between"),
        (pb.RangeRequest, b'{"key":1.5}', "key: a base64 string is expected, not this number"),
        (pb.RangeRequest, b'{"key":1}', "key: a base64 string is expected, not this number"),
        (pb.RangeRequest, b'{"key":"a"}', "key: illegal base64 data"),
        (pb.RangeRequest, b'{"key":"\xc3\xa4aaa"}', "key: illegal base64 data"),
        (pb.RangeRequest, b'{"key":"YQ==YQ=="}', "key: illegal base64 data"),
        (pb.RangeRequest, b'{"serializable":1}', "serializable: true or false is expected"),
        (pb.RangeRequest, b'{"sort_order":"SIDEWAYS"}', "sort_order: 'SIDEWAYS' is not one of NONE, ASCEND, DESCEND"),
        (pb.RangeRequest, b'{"sort_order":3000000000}', "sort_order: the number is not between"),
        (pb.AuthenticateRequest, b'{"name":5}', "name: a string is expected"),
        (pb.AuthenticateRequest, b'{"name":"\\ud800"}', "name: unpaired surrogate"),
        (pb.TxnRequest, b'{"compare":{}}', "compare: an array is expected, not an object"),
        (pb.TxnRequest, b'{"compare":[null]}', "compare: an object is expected, not null"),
        (pb.TxnRequest, b'{"success":[{"request_put":{"key":2}}]}', "success.request_put.key: a base64"),
        (pb.RequestOp, b'{"request_put":{},"request_range":{}}', "request is already set"),
        (pb.RangeRequest, b'{"range_end":"","rangeEnd":""}', "range_end is already set"),
        (pb.RangeRequest, b'{"key":"YQ==","key":"Yg=="}', "key is already set"),
        (pb.RangeRequest, b'{"x":' + b"[" * 100_000, "json: nested too deeply"),
    ],
)
def test_invalid_input_is_refused(message_class: Any, text: bytes, expected: str) -> None:
    with pytest.raises(RpcError) as caught:
        decode(message_class, text)
    assert caught.value.code is Code.INVALID_ARGUMENT
    assert expected in caught.value.message
    assert len(caught.value.message) < 200


@pytest.mark.parametrize(
    "text", [b"{", b'{"key', b'{"key"', b'{"key":', b'{"key":"YQ==', b'{"key":"YQ=="', b'{"key":"YQ==",', b" {"]
)
def test_truncated_input_is_refused_as_by_etcd(text: bytes) -> None:
    with pytest.raises(RpcError) as caught:
        decode(pb.PutRequest, text)
    assert (caught.value.code, caught.value.message) == (Code.INVALID_ARGUMENT, "unexpected EOF")


def nested_txns(levels: int) -> bytes:
    return b'{"success":[{"request_txn":' * levels + b"{}" + b"}]}" * levels


def test_transaction_nesting_is_limited() -> None:
    """The limit is the deepest nesting that protobuf can parse: 50 levels are 101 nested messages."""
    deepest = decode(pb.TxnRequest, nested_txns(50))
    assert pb.TxnRequest.FromString(deepest.SerializeToString()) == deepest
    for levels in (51, 300):
        with pytest.raises(RpcError, match="nested too deeply") as caught:
            decode(pb.TxnRequest, nested_txns(levels))
        assert caught.value.code is Code.INVALID_ARGUMENT


@given(st.binary(max_size=40))
def test_arbitrary_bytes_are_decoded_or_refused(text: bytes) -> None:
    with contextlib.suppress(RpcError):
        assert isinstance(decode(authpb.Role, text), authpb.Role)
