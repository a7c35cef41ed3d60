"""Strings, sizes and JSON are formatted as Go formats them."""

from __future__ import annotations

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.output.go_json import as_struct, range_json, to_json
from dualmode.ctl.output.go_strings import as_hex, quoted


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"a", '"a"'),
        (b'x\n"y"\\', r'"x\n\"y\"\\"'),
        (b"\0\x1b\x7f", r'"\x00\x1b\x7f"'),
        (b"\xff\xfea", r'"\xff\xfea"'),
        ("ключ".encode(), '"ключ"'),
        ("\u2028\U000e0001".encode(), r'"\u2028\U000e0001"'),
    ],
)
def test_bytes_are_quoted_as_in_go(data, text):
    assert quoted(data) == text


def test_hex_output_escapes_every_byte():
    assert as_hex(b"a\n") == rb"\x61\x0a"
    assert as_hex(b"") == b""


def test_json_escapes_html_characters():
    assert to_json({"a": "<b>&", "c": [1, True]}) == r'{"a":"\u003cb\u003e\u0026","c":[1,true]}'


def test_empty_message_fields_are_omitted():
    response = pb.RangeResponse(kvs=[{"key": b"a", "version": 1}], count=1)
    assert as_struct(response) == {"kvs": [{"key": "YQ==", "version": 1}], "count": 1}


@pytest.mark.parametrize("count", [0, 1, 300])
def test_a_range_is_encoded_in_chunks_like_any_other_message(count):
    kvs = [
        {"key": b"\xff" * (n % 7), "value": b"v" * 1000 * (n % 5), "lease": -(n % 2)}
        | {"create_revision": 1 + n, "mod_revision": 2**62, "version": n % 3}
        for n in range(1, count + 1)
    ]
    response = pb.RangeResponse(header={"cluster_id": 2**64 - 1}, kvs=kvs, more=count > 1, count=count)
    chunks = list(range_json(response))
    assert b"".join(chunks).decode() == to_json(as_struct(response)) + "\n"
    assert (len(chunks) > 1) == (count > 1)


def test_a_response_within_a_transaction_names_its_type():
    response = pb.TxnResponse(succeeded=True, responses=[{"response_put": {"header": {"revision": 5}}}])
    inner = {"Response": {"response_put": {"header": {"revision": 5}}}}
    assert as_struct(response) == {"succeeded": True, "responses": [inner]}
