"""The hand-written range codec of `get` agrees with protobuf."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.commands import get

NAMES = [field.name for field in pb.RangeRequest.DESCRIPTOR.fields]
NUMBERS = st.integers(-(2**63), 2**63 - 1)
FIELDS = st.fixed_dictionaries(
    {"key": st.binary(), "range_end": st.binary(), "sort_order": st.integers(0, 2), "sort_target": st.integers(0, 4)}
    | {name: st.booleans() for name in ("serializable", "keys_only", "count_only")}
    | dict.fromkeys(("limit", "revision"), NUMBERS)
    | {f"{bound}_{kind}_revision": NUMBERS for bound in ("min", "max") for kind in ("mod", "create")}
)


@pytest.mark.slow
@given(FIELDS)
def test_a_request_is_encoded_as_protobuf_encodes_it(fields: dict[str, bytes | int]) -> None:
    assert sorted(fields) == sorted(NAMES)
    assert get.encode_request(fields) == pb.RangeRequest(**fields).SerializeToString()


@pytest.mark.slow
@given(st.lists(st.tuples(st.binary(), st.binary(max_size=300), st.integers(0, 2**62))), st.booleans())
def test_a_response_is_printed_as_its_keys_and_values(pairs: list[tuple[bytes, bytes, int]], value_only: bool) -> None:
    response = pb.RangeResponse(
        header={"cluster_id": 2**64 - 1, "revision": 5},
        kvs=[{"key": key, "value": value, "mod_revision": n, "lease": n} for key, value, n in pairs],
        more=True,
        count=len(pairs),
    )
    lines = [value + b"\n" if value_only else key + b"\n" + value + b"\n" for key, value, _ in pairs]
    assert b"".join(get.format_response(response.SerializeToString(), value_only)) == b"".join(lines)


@pytest.mark.parametrize("count", [0, 128, 129, 4096, 4097, 5000])
@pytest.mark.parametrize("value_only", [False, True])
def test_any_number_of_keys_is_printed(count: int, value_only: bool) -> None:
    pairs = [(b"k%d" % number, b"v" * (number % 3)) for number in range(count)]
    response = pb.RangeResponse(kvs=[{"key": key, "value": value} for key, value in pairs], count=count)
    lines = [value + b"\n" if value_only else key + b"\n" + value + b"\n" for key, value in pairs]
    assert b"".join(get.format_response(response.SerializeToString(), value_only)) == b"".join(lines)
