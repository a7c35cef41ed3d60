"""Argument validation: keys and values must be text or bytes, and nothing else is silently converted."""

import socket
from collections.abc import Iterator

import pytest

import dualmode
from dualmode import Delete, Get, Key, Put
from dualmode.client.core.endpoints import call_seconds

INVALID_VALUES = pytest.mark.parametrize("invalid", [5, 0, None, 1.5, True, ["a"], object()])


@pytest.fixture(scope="module")
def client() -> Iterator[dualmode.Client]:
    """A client of a reserved port without a listener. A call that passes validation fails with UNAVAILABLE."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        with dualmode.Client(f"127.0.0.1:{bound.getsockname()[1]}", timeout=0.1) as client:
            yield client


@INVALID_VALUES
@pytest.mark.parametrize(
    "use",
    [
        lambda etcd, invalid: etcd.put(invalid, "a"),
        lambda etcd, invalid: etcd.put("a", invalid),
        lambda etcd, invalid: etcd.get(invalid),
        lambda etcd, invalid: etcd.get_prefix(invalid),
        lambda etcd, invalid: etcd.get_range("a", invalid),
        lambda etcd, invalid: etcd.count(invalid),
        lambda etcd, invalid: etcd.delete(invalid),
        lambda etcd, invalid: etcd.delete_prefix(invalid),
        lambda etcd, invalid: etcd.watch(invalid, prefix=True),
        lambda etcd, invalid: etcd.lock(invalid).__enter__(),
        lambda etcd, invalid: etcd.campaign("a", invalid).__enter__(),
        lambda etcd, invalid: etcd.leader(invalid),
        lambda etcd, invalid: etcd.users.grant_permission("role", invalid, prefix=True),
        lambda etcd, invalid: Put("a", invalid),
        lambda etcd, invalid: Get(invalid, prefix=True),
        lambda etcd, invalid: Delete(invalid, prefix=True),
        lambda etcd, invalid: Key("a").value == invalid,
    ],
)
def test_values_other_than_text_or_bytes_are_refused(use, invalid, client: dualmode.Client) -> None:
    with pytest.raises(TypeError, match="text or bytes"):
        use(client, invalid)


@pytest.mark.parametrize("invalid", ["1", 1.5, None])
def test_a_revision_can_only_be_compared_with_an_integer(invalid) -> None:
    with pytest.raises(TypeError):
        _ = Key("a").mod_revision == invalid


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


def test_the_result_of_a_deletion_is_true_only_if_it_deleted_a_key(url: str) -> None:
    with dualmode.Client(url, namespace="deletions/") as client:
        for delete in (
            lambda: client.delete("job"),
            lambda: client.delete_prefix("j"),
            lambda: client.delete_range("a", "z"),
            lambda: client.transact(then=[dualmode.Delete("job")]).responses[0],
        ):
            client.put("job", "1")
            assert [bool(delete()), bool(delete())] == [True, False]
