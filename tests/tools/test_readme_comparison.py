"""The README's comparison with etcd says in words what Benchmarks has measured."""

import re

import pytest

from tools.readme_comparison import ROOT, speed_in_words, with_comparison

README = (ROOT / "README.md").read_text(encoding="utf-8")
BENCHMARKS = (ROOT / "docs" / "benchmarks.md").read_text(encoding="utf-8")


def test_the_readme_has_the_current_figures() -> None:
    assert with_comparison(README, BENCHMARKS) == README, "run: python -m tools.readme_comparison"


@pytest.mark.parametrize(
    ("ratio", "words"), [(4, "4.0 times faster"), (0.5, "2.0 times slower"), (0.97, "About the same")]
)
def test_a_ratio_is_described_with_its_direction(ratio: float, words: str) -> None:
    assert speed_in_words(ratio) == words


def test_each_build_gets_its_own_ratio() -> None:
    benchmarks = re.sub(r"(\| Put at the leader, 1 client \|).*", r"\1 60 | 30 | 2.00 | 240 | 0.25 |", BENCHMARKS)
    assert "with 1 client | 50% less | 300% more |" in with_comparison(README, benchmarks)


def test_tables_of_different_releases_are_not_combined() -> None:
    benchmarks = BENCHMARKS.replace("<!-- reference: end -->", "dualmode 99.0.0\n<!-- reference: end -->")
    with pytest.raises(ValueError, match=r"dualmode 99\.0\.0"):
        with_comparison(README, benchmarks)
