"""Member and cluster IDs equal those taken from a running etcd."""

import pytest

from dualmode.member.state.identity import RequestIds, cluster_id, member_id


@pytest.mark.parametrize(
    ("url", "member", "cluster"),
    [
        ("http://127.0.0.1:22480", 0x77D30EA154280A1C, 0x16F9B766C0C6C6F2),
        ("http://127.0.0.1:22380", 0x9E737FEBB6B99EEE, 0xC8730D66636FF140),
    ],
)
def test_ids_match_etcd(url: str, member: int, cluster: int) -> None:
    assert member_id([url], "etcd-cluster") == member
    assert cluster_id([member]) == cluster


def test_the_id_of_a_member_added_at_runtime_depends_on_the_time() -> None:
    assert member_id(["http://a:1"], "", 100) != member_id(["http://a:1"], "", 101)


def test_ids_do_not_depend_on_the_order_given() -> None:
    assert member_id(["http://b:1", "http://a:1"], "t") == member_id(["http://a:1", "http://b:1"], "t")
    assert cluster_id([2, 1]) == cluster_id([1, 2])


def test_request_ids_combine_member_id_time_and_an_overflowing_counter() -> None:
    """An ID is 16 bits of the member ID, 40 bits of the start time and an 8-bit counter that carries into the time."""
    ids = RequestIds(0xABCD_0000_0000_1234, 0x1_00_0000_0001)  # member ID, milliseconds; both are truncated
    first = ids.next()
    assert first >> 48 == 0x1234
    assert first >> 8 & (1 << 40) - 1 == 1
    generated = {first} | {ids.next() for _ in range(600)}
    assert len(generated) == 601
    assert max(generated) == first + 600


def test_lease_ids_are_positive_int64() -> None:
    ids = RequestIds(0xFFFF, 0)
    assert 0 < ids.next_lease() < 1 << 63
