"""Argument validation: keys and values must be text or bytes, and nothing else is silently converted."""

import socket
from collections.abc import Iterator

import pytest

import dualmode
from dualmode import Delete, Get, Key, Put
from dualmode.client.core.endpoints import call_seconds

WRONG = pytest.mark.parametrize("wrong", [5, 0, None, 1.5, True, ["a"], object()])


@pytest.fixture(scope="module")
def client() -> Iterator[dualmode.Client]:
    """A client of a reserved port without a listener. A call that passes validation fails with UNAVAILABLE."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        with dualmode.Client(f"127.0.0.1:{bound.getsockname()[1]}", timeout=0.1) as client:
            yield client


@WRONG
@pytest.mark.parametrize(
    "use",
    [
        lambda etcd, wrong: etcd.put(wrong, "a"),
        lambda etcd, wrong: etcd.put("a", wrong),
        lambda etcd, wrong: etcd.get(wrong),
        lambda etcd, wrong: etcd.get_prefix(wrong),
        lambda etcd, wrong: etcd.get_range("a", wrong),
        lambda etcd, wrong: etcd.count(wrong),
        lambda etcd, wrong: etcd.delete(wrong),
        lambda etcd, wrong: etcd.delete_prefix(wrong),
        lambda etcd, wrong: etcd.watch(wrong, prefix=True),
        lambda etcd, wrong: etcd.lock(wrong).__enter__(),
        lambda etcd, wrong: etcd.campaign("a", wrong).__enter__(),
        lambda etcd, wrong: etcd.leader(wrong),
        lambda etcd, wrong: etcd.users.grant_permission("role", wrong, prefix=True),
        lambda etcd, wrong: Put("a", wrong),
        lambda etcd, wrong: Get(wrong, prefix=True),
        lambda etcd, wrong: Delete(wrong, prefix=True),
        lambda etcd, wrong: Key("a").value == wrong,
    ],
)
def test_values_other_than_text_or_bytes_are_refused(use, wrong, client: dualmode.Client) -> None:
    with pytest.raises(TypeError, match="text or bytes"):
        use(client, wrong)


@pytest.mark.parametrize("wrong", ["1", 1.5, None])
def test_a_revision_can_only_be_compared_with_an_integer(wrong) -> None:
    with pytest.raises(TypeError):
        _ = Key("a").mod_revision == wrong


@pytest.mark.parametrize("value", [b"\x00\xff", bytearray(b"\x00\xff"), memoryview(b"\x00\xff")])
def test_all_bytes_like_types_are_accepted(value) -> None:
    assert Put("a", value).message.request_put.value == b"\x00\xff"


@pytest.mark.parametrize(
    "use",
    [
        lambda etcd: etcd.get("a", revision=-1),
        lambda etcd: etcd.get_prefix("a", revision=-1),
        lambda etcd: etcd.get_range("a", "b", revision=-1),
        lambda etcd: list(etcd.scan("a", revision=-1)),
        lambda etcd: etcd.watch("a", from_revision=-1),
    ],
)
def test_a_negative_revision_is_refused(use, client: dualmode.Client) -> None:
    with pytest.raises(ValueError, match="no revision -1"):
        use(client)


def test_an_empty_range_end_or_key_is_refused(client: dualmode.Client) -> None:
    with pytest.raises(ValueError, match="empty `end`"):
        client.get_range("a", "")
    with pytest.raises(dualmode.EtcdError, match="key is not provided"):
        client.watch("")


@pytest.mark.parametrize("timeout", [0, -1, float("nan")])
def test_a_timeout_must_be_positive(timeout: float) -> None:
    with pytest.raises(ValueError, match="timeout must be a positive number"):
        dualmode.Client(timeout=timeout)


def test_none_and_infinity_mean_no_timeout() -> None:
    assert call_seconds(None) == call_seconds(float("inf")) == call_seconds(1e300)
