"""Validation and persistence of cluster downgrades."""

import pytest

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.state.downgrade import Downgrade, check_target, parse_version, short_version
from dualmode.storage.mvcc.store import Store


@pytest.mark.parametrize(
    ("text", "target"),
    [
        ("3.5", (3, 5)),
        ("3.5.0", (3, 5)),
        ("3.5.7", (3, 5)),
        ("3.5.0-alpha.1", (3, 5)),
        ("3.5.0+git", (3, 5)),
        ("10.20.30", (10, 20)),
    ],
)
def test_valid_versions_are_parsed(text: str, target: tuple[int, int]) -> None:
    assert parse_version(text) == target


@pytest.mark.parametrize("text", ["", "3", "3.", "v3.5", "3.5.x", "3.5.0.1", "-3.5", "3.5-alpha", "3.5\n"])
def test_malformed_versions_are_rejected(text: str) -> None:
    with pytest.raises(RpcError) as caught:
        parse_version(text)
    assert caught.value == errors.WRONG_DOWNGRADE_VERSION_FORMAT


@pytest.mark.parametrize(
    ("target", "cluster_version", "is_enabled", "error"),
    [
        ((3, 5), None, False, errors.CLUSTER_VERSION_UNAVAILABLE),
        ((3, 6), "3.6.0", False, errors.INVALID_DOWNGRADE_TARGET),
        ((3, 4), "3.6.0", False, errors.INVALID_DOWNGRADE_TARGET),
        ((2, 5), "3.6.0", False, errors.INVALID_DOWNGRADE_TARGET),
        ((3, 5), "3.6.0", True, errors.DOWNGRADE_IN_PROCESS),
    ],
)
def test_invalid_targets_are_rejected(
    target: tuple[int, int], cluster_version: str | None, is_enabled: bool, error: RpcError
) -> None:
    """The target must be one minor version below a known cluster version, and no downgrade may be enabled already."""
    with pytest.raises(RpcError) as caught:
        check_target(target, cluster_version, is_enabled)
    assert caught.value == error


def test_a_downgrade_by_one_minor_version_is_allowed() -> None:
    check_target((3, 5), "3.6.0", is_enabled=False)


def test_a_short_version_omits_the_patch_number() -> None:
    assert short_version("3.6.0") == "3.6"


def test_enabling_and_canceling_a_downgrade_survive_a_restart(store: Store) -> None:
    downgrade = Downgrade(store)
    assert not downgrade.is_enabled
    store.begin_batch()
    downgrade.set(True, "3.5.0")
    store.end_batch(1, 1)
    reloaded = Downgrade(store)
    assert (reloaded.is_enabled, reloaded.target_version) == (True, "3.5.0")
    assert store.bucket_get(b"cluster", b"downgrade") == b'{"target-version":"3.5.0","enabled":true}'
    store.begin_batch()
    reloaded.set(False, "")
    store.end_batch(2, 1)
    assert not Downgrade(store).is_enabled
