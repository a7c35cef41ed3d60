"""The bounds of protobuf fields."""

import pytest
from google.protobuf import wrappers_pb2

from dualmode.api import etcdserverpb as pb
from dualmode.runtime.wire_format import FIXED32, FIXED64, LENGTH_DELIMITED, VARINT, field_at, split_tag, tag_of


@pytest.mark.parametrize(
    ("message", "number", "wire_type", "content_bytes"),
    [
        (pb.PutRequest(value=bytes(300)), 2, LENGTH_DELIMITED, 300),
        (pb.Compare(range_end=b"z"), 64, LENGTH_DELIMITED, 1),
        (pb.PutResponse(header={}), 1, LENGTH_DELIMITED, 0),
        (pb.PutRequest(lease=-1), 3, VARINT, 10),
        (wrappers_pb2.DoubleValue(value=1), 1, FIXED64, 8),
        (wrappers_pb2.FloatValue(value=1), 1, FIXED32, 4),
    ],
)
def test_a_field_is_found_where_protobuf_wrote_it(message, number, wire_type, content_bytes) -> None:
    field = message.SerializeToString()
    tag, start, end = field_at(field * 3, len(field))
    assert (tag, end, end - start) == (tag_of(number, wire_type), 2 * len(field), content_bytes)
    assert split_tag(tag) == (number, wire_type)


def test_the_end_of_a_field_is_known_before_its_content_arrives() -> None:
    field = pb.PutRequest(value=bytes(300)).SerializeToString()
    assert field_at(field[:3], 0) == field_at(field, 0)
    for size_bytes in range(3):
        with pytest.raises(IndexError):
            field_at(field[:size_bytes], 0)
