"""A message converted in chunks gives the same JSON as one converted whole."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.rpc.gateway.json_chunks import JsonChunks
from dualmode.rpc.gateway.json_encode import encode


def random_range_response(rng: Random) -> Any:
    response = pb.RangeResponse(more=rng.random() < 0.5, count=rng.randrange(3))
    response.header.revision = 7
    for number in range(rng.randrange(30)):
        response.kvs.add(key=b"k%d" % number, value=rng.randbytes(rng.randrange(300)), version=rng.randrange(2))
    return response


def random_txn_response(rng: Random) -> Any:
    response = pb.TxnResponse(succeeded=True)
    for _ in range(rng.randrange(5)):
        response.responses.add(response_range=random_range_response(rng))
        response.responses.add(
            response_txn=pb.TxnResponse(responses=[pb.ResponseOp(response_range=random_range_response(rng))])
        )
        response.responses.add(response_put=pb.PutResponse())
    return response


@pytest.mark.slow
@pytest.mark.parametrize("make", [random_range_response, random_txn_response])
def test_chunked_conversion_matches_converting_the_whole_message(make: Any) -> None:
    rng = Random(1)
    for _ in range(200):
        message = make(rng)
        data, text, position = message.SerializeToString(), "", 0
        converter = JsonChunks(message.DESCRIPTOR, len(data), opened_bytes=rng.choice([0, 50, 1 << 20]))
        while position < len(data):
            size = rng.choice([1, 20, 500])
            text += converter.take(data[position : position + size])
            position += size
        assert text + converter.take(b"") == encode(message)
