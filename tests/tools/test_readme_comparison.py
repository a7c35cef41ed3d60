"""The README's comparison with etcd says in words what Benchmarks has measured."""

import re

import pytest

from benchmarks import steady_load
from benchmarks.reference import failover
from benchmarks.tables import with_section
from tools.readme_comparison import ROOT, speed_in_words, with_comparison

README = (ROOT / "README.md").read_text(encoding="utf-8")
BENCHMARKS = (ROOT / "docs" / "benchmarks.md").read_text(encoding="utf-8")


def test_the_readme_has_the_current_figures() -> None:
    assert with_comparison(README, BENCHMARKS) == README, "run: python -m tools.readme_comparison"


@pytest.mark.parametrize(
    ("ratio", "words"),
    [
        (4, "4.0 times faster"),
        (0.5, "2.0 times slower"),
        (0.97, "About the same"),
        (0.9, "1.1 times slower, within the noise"),
        (1.2, "1.2 times faster, within the noise"),
    ],
)
def test_a_ratio_is_described_with_its_direction(ratio: float, words: str) -> None:
    assert speed_in_words(ratio) == words


def test_each_build_gets_its_own_ratio() -> None:
    benchmarks = re.sub(r"(\| Put at the leader, 1 client \|).*", r"\1 60 | 30 | 2.00 | 240 | 0.25 |", BENCHMARKS)
    assert "with 1 client | 50% less | 300% more |" in with_comparison(README, benchmarks)


def test_a_speed_is_given_beside_etcds_figure_for_the_same_disk() -> None:
    benchmarks = re.sub(r"(\| \*\*1 writer: Put, ms\*\* \|)[^|]+\|[^|]+", r"\1 3.00 | 9.00 ", BENCHMARKS)
    assert re.findall(r"single client \(etcd: (\S+) ms\)", with_comparison(README, benchmarks)) == ["3.00", "9.00"]


def test_a_failover_is_given_as_the_median_in_seconds() -> None:
    etcd = re.search(r"compared with (etcd [\d.]+)", README)[1]
    outages_ms = {
        f"{program}, leader {failure}": [0, killed_ms + more_ms, 9000]
        for program, killed_ms in ((etcd, 300), ("Compiled", 100), ("Plain", 200))
        for failure, more_ms in (("killed", 0), ("frozen", 1000))
    }
    readme = with_comparison(README, with_section(BENCHMARKS, "failover", f"{failover.render(outages_ms)}\n\n3 trials"))
    assert "is killed (etcd: 0.30 s) | 0.10 s | 0.20 s |" in readme
    assert "freezes (etcd: 1.30 s) | 1.10 s | 1.20 s |" in readme


def test_the_steady_load_sums_the_members_and_names_its_runs() -> None:
    runs = [
        {
            "Leader, CPU µs per update": {"etcd": 1500, "Compiled": cost},
            "Follower 1, CPU µs per update": {"etcd": 500, "Compiled": 1000},
        }
        for cost in (1, 9000, 1200)
    ]
    section = f"{steady_load.render(runs)}\n\nthe median of 33 runs"
    readme = with_comparison(README, with_section(BENCHMARKS, "steady-load", section))
    assert "compactions | 10% more, within the noise | Not measured |" in readme
    assert "the steady load from the median of 33 runs" in " ".join(readme.split())


def test_the_steady_load_compares_figures_of_the_same_run() -> None:
    # The medians of the programs, 2,000 and 1,000, come from different runs.
    costs = [(1000, 1000), (2000, 900), (3000, 3000)]
    runs = [{"Leader, CPU µs per update": {"etcd": etcd, "Compiled": compiled}} for etcd, compiled in costs]
    readme = with_comparison(README, with_section(BENCHMARKS, "steady-load", steady_load.render(runs)))
    assert "compactions | About the same | Not measured |" in readme


def test_a_minor_version_can_have_two_digits() -> None:
    benchmarks = re.sub(r"dualmode [\d.]+;", "dualmode 0.10.0;", BENCHMARKS)
    assert "| dualmode 0.10.0, compared with etcd" in with_comparison(README, benchmarks)


def test_tables_of_different_releases_are_not_combined() -> None:
    benchmarks = BENCHMARKS.replace("<!-- reference: end -->", "dualmode 99.0.0\n<!-- reference: end -->")
    with pytest.raises(ValueError, match=r"dualmode 99\.0\.0"):
        with_comparison(README, benchmarks)
