"""The README's comparison with etcd says in words what Benchmarks has measured."""

import re

import pytest

from benchmarks import kubernetes, publishing
from benchmarks.reference import failover
from benchmarks.tables import with_section
from tools.readme_comparison import ROOT, speed_in_words, with_comparison

README = (ROOT / "README.md").read_text(encoding="utf-8")
BENCHMARKS = "".join(publishing.pages().values())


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
    benchmarks = re.sub(r"(\| \*\*Median\*\* \|).*", r"\1  |  | **2.00** |  | **0.25** |", BENCHMARKS)
    assert "basic loads | 50% less | 300% more |" in with_comparison(README, benchmarks)


def test_a_speed_is_given_beside_etcds_figure_for_the_same_disk() -> None:
    benchmarks = re.sub(r"(\| \*\*1 writer: Put, ms: etcd [\d.]+\*\* \|)[^|]+\|[^|]+", r"\1 3.00 | 9.00 ", BENCHMARKS)
    assert re.findall(r"single client \(etcd: (\S+) ms\)", with_comparison(README, benchmarks)) == ["3.00"]


def test_a_puts_latency_is_given_in_milliseconds() -> None:
    rows = r"(1 writer: Put, ms: etcd [\d.]+\*\* \|)[^|]+(.*\n.*?ratio \|)[^|]+(.*\n.*?ratio \|)[^|]+"
    benchmarks = re.sub(rows, r"\1 3.00 \2 2.00 \3 0.75 ", BENCHMARKS)
    assert "single client (etcd: 3.00 ms) | 1.5 ms | 4.0 ms |" in with_comparison(README, benchmarks)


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


def test_kubernetes_compares_the_printed_figures_and_names_its_runs() -> None:
    # The table shows the medians of etcd and the compiled build, 20 and 10.
    runs = [
        {
            kubernetes.CPU_ROW: {"etcd": etcd, "Compiled": compiled, "Plain": 1.1 * etcd},
            kubernetes.MEMORY_ROW: {"etcd": 50, "Compiled": 100, "Plain": 125},
        }
        for etcd, compiled in [(10, 10), (20, 9), (30, 30)]
    ]
    section = f"{kubernetes.render(runs)}\n\nthe median of 33 runs"
    readme = with_comparison(README, with_section(BENCHMARKS, "kubernetes", section))
    assert "control plane | 50% less | 10% more, within the noise |" in readme
    assert "(etcd: 50 MiB) | 100% more | 150% more |" in readme
    assert "Kubernetes' costs from the median of 33 runs" in " ".join(readme.split())


def test_a_percentage_follows_from_the_figures_and_not_from_their_rounded_ratio() -> None:
    row = f"| {kubernetes.CPU_ROW} | 8.38 | 7.68 | 1.09 | 10.1 | 0.83 |"
    benchmarks = re.sub(rf"\| {kubernetes.CPU_ROW} \|.*", row, BENCHMARKS)
    assert "control plane | 8% less, within the noise | 21% more," in with_comparison(README, benchmarks)


def test_a_minor_version_can_have_two_digits() -> None:
    benchmarks = re.sub(r"dualmode [\d.]+;", "dualmode 0.10.0;", BENCHMARKS)
    assert "| dualmode 0.10.0, compared with etcd" in with_comparison(README, benchmarks)


def test_tables_of_different_releases_are_not_combined() -> None:
    benchmarks = BENCHMARKS.replace("<!-- reference: end -->", "dualmode 99.0.0\n<!-- reference: end -->")
    with pytest.raises(ValueError, match=r"dualmode 99\.0\.0"):
        with_comparison(README, benchmarks)
