"""Neither the plugin nor an earlier test changes what a test sees."""

from pathlib import Path

import pytest

import dualmode
from dualmode.embed.monitoring import has_watchers
from tests.testing.test_plugin import _run_pytest

LEAKED_WATCH = """
kept = []

def test_leaves_a_watch(etcd_member):
    kept.append(etcd_member.client().watch("a"))

def test_compacts(etcd):
    etcd.compact(etcd.put("a", "1").revision)

def test_replays(etcd):
    etcd.put("b", "1")
    assert etcd.watch("b", from_revision=1).next(30).text == "1"
"""
EMPTY_COMPACTION = """
import pytest

@pytest.mark.parametrize("repetition", range(2))
def test_compacts_without_writing(etcd, repetition):
    etcd.compact(1)
"""
SEPARATE_WAL = """
import pytest

@pytest.fixture(scope="session")
def etcd_options():
    return dict(wal_dir={!r})

@pytest.mark.parametrize("value", "12")
def test_writes(etcd, value):
    assert etcd.get("a") is None
    etcd.put("a", value)
"""
DEFAULTS = """
def test_option(pytestconfig):
    for name in ("--etcd-endpoints", "etcd_endpoints"):
        assert pytestconfig.getoption(name, default="x") == pytestconfig.getoption(name, "x") == {!r}
    assert pytestconfig.getoption("--dualmode-endpoints", "x") != "x"
"""


@pytest.mark.slow
def test_a_leaked_watch_does_not_pass_a_compaction_on_to_later_tests(tmp_path: Path) -> None:
    output = _run_pytest(LEAKED_WATCH, tmp_path)
    assert "3 passed" in output, output


@pytest.mark.slow
@pytest.mark.parametrize(("options", "expected"), [((), "x"), (("--dualmode-endpoints=a:1",), "a:1")])
def test_the_former_option_has_the_callers_default(options: tuple[str, ...], expected: str, tmp_path: Path) -> None:
    output = _run_pytest(DEFAULTS.format(expected), tmp_path, *options)
    assert "1 passed" in output, output


@pytest.mark.slow
@pytest.mark.parametrize("status_page", [True, False])
def test_a_member_reports_its_watches_with_and_without_the_status_page(status_page: bool) -> None:
    with dualmode.Member(enable_status_page=status_page) as member, member.client() as etcd:
        assert not has_watchers(member.url, {}, 60)
        with etcd.watch("a"):
            assert has_watchers(member.url, {}, 60)


@pytest.mark.slow
def test_a_member_with_its_own_wal_directory_is_emptied(tmp_path: Path) -> None:
    output = _run_pytest(SEPARATE_WAL.format(str(tmp_path / "wal")), tmp_path)
    assert "2 passed" in output, output


@pytest.mark.slow
def test_a_compaction_of_the_empty_store_does_not_reach_later_tests(tmp_path: Path) -> None:
    output = _run_pytest(EMPTY_COMPACTION, tmp_path)
    assert "2 passed" in output, output
