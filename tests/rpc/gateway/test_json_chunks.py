"""A message converted in chunks gives the same JSON as one converted whole."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.rpc.gateway.json_chunks import JsonChunks
from dualmode.rpc.gateway.json_encode import encode


def some_range(dice: Random) -> Any:
    answer = pb.RangeResponse(more=dice.random() < 0.5, count=dice.randrange(3))
    answer.header.revision = 7
    for number in range(dice.randrange(30)):
        answer.kvs.add(key=b"k%d" % number, value=dice.randbytes(dice.randrange(300)), version=dice.randrange(2))
    return answer


def some_txn(dice: Random) -> Any:
    answer = pb.TxnResponse(succeeded=True)
    for _ in range(dice.randrange(5)):
        answer.responses.add(response_range=some_range(dice))
        answer.responses.add(response_txn=pb.TxnResponse(responses=[pb.ResponseOp(response_range=some_range(dice))]))
        answer.responses.add(response_put=pb.PutResponse())
    return answer


@pytest.mark.parametrize("make", [some_range, some_txn])
def test_chunked_conversion_matches_converting_the_whole_message(make: Any) -> None:
    dice = Random(1)
    for _ in range(200):
        message = make(dice)
        data, text, position = message.SerializeToString(), "", 0
        pieces = JsonChunks(message.DESCRIPTOR, len(data), opened_bytes=dice.choice([0, 50, 1 << 20]))
        while position < len(data):
            size = dice.choice([1, 20, 500])
            text += pieces.take(data[position : position + size])
            position += size
        assert text + pieces.take(b"") == encode(message)
