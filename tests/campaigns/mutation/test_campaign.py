"""A campaign on a small project finds exactly the changes that its tests miss."""

import textwrap
from pathlib import Path

import pytest

from tests.campaigns.mutation.campaign import Campaign, Settings
from tests.campaigns.mutation.report import report
from tests.campaigns.mutation.selection import CampaignError, distance, git

OLD = """
def old(items):
    items.clear()
"""
NEW = """
class Account:
    balance = closed = 0

    @property
    def is_empty(self):
        if self.balance:
            return False
        return True

    def close(self):
        _log.info("closing the account")
        self.balance = 0
        self.closed = True
        if self.balance:
            raise ValueError("it is not empty")


def forgotten(items):
    items.clear()


def main():
    print("ready")
"""
TESTS = """
import subprocess, sys
from dualmode.bank.account import Account

def test_closing():
    account = Account()
    account.balance = 5
    account.close()
    assert account.is_empty

def test_in_a_child_process():
    assert subprocess.check_output([sys.executable, "-c", "from dualmode.bank.account import main; main()"])
"""


def write(root: Path, name: str, text: str) -> None:
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    with (root / name).open("a") as file:
        file.write(textwrap.dedent(text))


@pytest.fixture
def project(tmp_path: Path) -> Path:
    root = tmp_path / "project"
    for name in ("dualmode/__init__.py", "dualmode/bank/__init__.py", "pytest.ini"):
        write(root, name, "")
    write(root, "dualmode/bank/account.py", "import logging\n_log = logging.getLogger()\n" + OLD)
    write(root, "tests/bank/test_account.py", TESTS)
    git(root, "init")
    git(root, "add", ".")
    git(root, "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "--no-gpg-sign", "-m", "Start")
    write(root, "dualmode/bank/account.py", NEW)
    return root


def campaign_of(root: Path, **settings: object) -> Campaign:
    """Return a campaign without mutmut's changes to expressions, since only `make mutation` installs it."""
    return Campaign(root, root.parent / "results", Settings(**{"since": "HEAD", **settings}), lambda *_: ())


def run(root: Path, **settings: object) -> list[str]:
    campaign = campaign_of(root, **settings)
    campaign.run()
    return list(report(campaign))


@pytest.mark.slow
def test_survivors_are_reported_until_a_test_notices_them(project: Path) -> None:
    assert "Total: 7 mutants, 7 not run" in run(project, minutes=-1)
    assert run(project)[1:] == [
        "  19: without `self.closed = True` passes 1 of 1 tests",
        '  21: no test reaches `raise ValueError("it is not empty")`',
        "  24: no test calls forgotten",
        "Total: 7 mutants, 4 killed, 2 not reached, 1 survived",
    ]
    assert run(project, minutes=-1)[-1] == "Total: 7 mutants, 4 killed, 2 not reached, 1 survived"

    write(project, "tests/bank/test_account.py", "def test_state(): a = Account(); a.close(); assert a.closed")
    assert run(project)[-1] == "Total: 7 mutants, 5 killed, 2 not reached"


@pytest.mark.slow
def test_a_test_that_fails_without_a_mutant_is_named(project: Path) -> None:
    write(project, "tests/bank/test_account.py", "def test_broken(): Account().close(); assert False")
    with pytest.raises(CampaignError, match=r"(?s)fail without a mutant.*test_account.py::test_broken"):
        run(project)


@pytest.mark.parametrize(
    ("settings", "message"), [({"since": "nothing"}, "no commit nothing"), ({"paths": ["bank"]}, "no file in bank")]
)
def test_an_unknown_commit_or_path_is_refused(project: Path, settings: dict, message: str) -> None:
    with pytest.raises(CampaignError, match=message):
        campaign_of(project, **settings)


def test_each_argument_that_may_be_optional_is_omitted(project: Path) -> None:
    write(project, "dualmode/bank/transfer.py", "def transfer(a): return pay(round(a), 2, fee=1, now=True)\n")
    mutants = campaign_of(project, paths=["dualmode/bank/transfer.py"], since=None).mutants
    assert {mutant.edit.summary: mutant.edit.text for mutant in mutants} == {
        "`pay` without `2`": "pay(round(a), fee=1, now=True)",
        "`pay` without `fee=1`": "pay(round(a), 2, now=True)",
        "`pay` without `now=True`": "pay(round(a), 2, fee=1)",
    }


def test_the_seed_selects_the_order_of_the_same_mutants(project: Path) -> None:
    first, again, other = ([mutant.key for mutant in campaign_of(project, seed=seed).mutants] for seed in (1, 1, 2))
    assert first == again != other
    assert sorted(first) == sorted(other)


@pytest.mark.parametrize(
    ("test_file", "source", "expected"),
    [
        ("tests/member/kv/test_segment_sizes.py", "", 0),
        ("tests/proxy/test_cache.py", "from dualmode.member.kv.segment import Segment", 1),
        ("tests/proxy/test_cache.py", "from dualmode.member.kv import service, segment", 1),
        ("tests/member/kv/test_service.py", "", 2),
        ("tests/member/test_server.py", "", 3),
        ("tests/member/watch/test_segment.py", "", None),
        ("tests/system/test_memory.py", "from dualmode.member.kv.segment import Segment", None),
        ("tests/test_limits.py", "", None),
    ],
)
def test_nearest_tests(test_file: str, source: str, expected: int | None) -> None:
    assert distance("dualmode/member/kv/segment.py", test_file, source) == expected
