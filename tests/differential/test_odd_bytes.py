"""Unusual encodings decode to the original message."""

from random import Random

from tests.differential.odd_bytes import OddBytes
from tests.differential.operations import Draw, World


def test_unusual_encodings_decode_to_the_original_message() -> None:
    draw, odd = Draw(Random(1), World()), OddBytes(Random(2), 20)
    changed = 0
    for _ in range(300):
        for message in (draw.txn(), draw.put(), draw.range(), draw.delete_range()):
            data = odd.serialised(message)
            read = type(message).FromString(data)
            read.DiscardUnknownFields()
            assert read == message
            changed += data != message.SerializeToString()
    assert changed > 600
