"""The mapping of keys and ranges into a namespace preserves their meaning."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dualmode.api.key_range import prefix_end
from dualmode.errors import RpcError
from dualmode.proxy.namespace.key_space import KeySpace

#: A small alphabet, so that keys, range ends and prefixes often collide.
BYTES = st.lists(st.sampled_from(b"\x00\x01an\xfe\xff"), max_size=4).map(bytes)
PREFIXES = BYTES.filter(bool)


def contains(key: bytes, range_end: bytes, candidate: bytes) -> bool:
    """Return whether an interval contains a key, by etcd's rules."""
    if not range_end:
        return candidate == key
    return candidate >= key and (range_end == b"\0" or candidate < range_end)


@pytest.mark.parametrize(
    ("prefix", "end"),
    [
        (b"a", b"b"),
        (b"ns/", b"ns0"),
        (b"a\xff", b"b"),
        (b"a\xff\xff", b"b"),
        (b"\xff", b"\0"),
        (b"\xff\xff", b"\0"),
        (b"\0", b"\1"),
    ],
)
def test_the_range_end_of_a_prefix_increments_its_last_byte_below_0xff(prefix: bytes, end: bytes) -> None:
    assert prefix_end(prefix) == end


@pytest.mark.slow
@given(PREFIXES, BYTES)
def test_a_prefix_range_contains_exactly_the_keys_with_the_prefix(prefix: bytes, key: bytes) -> None:
    assert contains(prefix, prefix_end(prefix), key) == key.startswith(prefix)
    assert contains(prefix, prefix_end(prefix), prefix + key)


@pytest.mark.slow
@given(PREFIXES, BYTES, BYTES, BYTES)
@example(b"a\xff", b"\0", b"\0", b"b")
def test_a_mapped_interval_holds_the_same_keys_in_the_namespace_and_none_outside_it(
    prefix: bytes, key: bytes, range_end: bytes, candidate: bytes
) -> None:
    space = KeySpace(prefix)
    at_member = space.key_at_member(key), space.end_at_member(range_end)
    assert contains(*at_member, prefix + candidate) == contains(key, range_end, candidate)
    if not candidate.startswith(prefix):
        assert not contains(*at_member, candidate)


@pytest.mark.slow
@given(PREFIXES, BYTES, BYTES)
def test_an_interval_round_trips_between_client_and_member(prefix: bytes, key: bytes, range_end: bytes) -> None:
    space = KeySpace(prefix)
    at_member = space.key_at_member(key), space.end_at_member(range_end)
    assert space.interval_for_client(*at_member) == (key, range_end)
    assert space.key_for_client(at_member[0]) == key


@pytest.mark.slow
@given(PREFIXES, BYTES, BYTES, BYTES)
@example(b"n", b"n", b"n\0", b"a")
@example(b"n", b"n", b"n", b"a")
def test_an_interval_shown_to_the_client_maps_back_to_the_members_interval(
    prefix: bytes, key: bytes, range_end: bytes, candidate: bytes
) -> None:
    """`interval_for_client` strips the prefix, or returns None for an interval that the client cannot express."""
    space = KeySpace(prefix)
    shown = space.interval_for_client(key, range_end)
    if shown is None:
        return
    assert (space.key_at_member(shown[0]), space.end_at_member(shown[1])) == (key, range_end)
    assert contains(*shown, candidate) == contains(key, range_end, prefix + candidate)


@pytest.mark.slow
@given(PREFIXES, BYTES)
def test_a_key_outside_the_namespace_is_never_shown(prefix: bytes, key: bytes) -> None:
    space = KeySpace(prefix)
    if key.startswith(prefix):
        assert space.key_at_member(space.key_for_client(key)) == key
    else:
        with pytest.raises(RpcError, match="outside the namespace"):
            space.key_for_client(key)
        assert space.interval_for_client(key, prefix_end(prefix)) is None
