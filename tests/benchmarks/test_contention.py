"""The benchmark of contention."""

import sys

from benchmarks import contention
from benchmarks.tables import parse_table


def row(release, processes, contenders, *figures):
    names = {"scenario": "lock", "release": release, "processes": processes, "contenders": contenders}
    return names | contention.Result(*figures, failures=0)._asdict()


def test_each_release_that_has_the_recipe_gets_its_own_figures(tmp_path):
    (lacking := tmp_path / "python").write_text("#!/bin/sh\necho missing\n")
    lacking.chmod(0o755)
    pythons = {"this": sys.executable, "old": str(lacking), "other": sys.executable}
    results = contention.measure_together("counter", 3, 1, 0.5, pythons)
    assert list(results) == ["this", "other"]
    assert all(one.operations and one.client_ms and one.server_ms and not one.failures for one in results.values())


def test_the_table_shows_the_worst_figures_and_skips_a_release_that_completed_nothing():
    rows = [
        row("this", 1, 3, 10, 4.0, 1.0, 1.0, 9.0, 0.1),
        row("this", 1, 300, 10, 6.0, 1.0, 1.0, 2.0, 0.5),
        row("this", 3, 3, 10, 5.0, 2.0, 1.0, 0.1, 1.0),
        row("this", 3, 300, 10, 5.0, 2.0, 3.0, 1.0, 0.9),
        row("0.12.0", 3, 3, 10, 5.0, 1.6, 1.0, 0.1, 1.0),
        row("0.12.0", 3, 300, 0, 1.0, 1.0, 1.0, 0.1, 0.0),
    ]
    assert parse_table(contention.render(rows))[1:] == [["lock", "6.00", "5.00", "3.00", "1.25", "2.00", "0.50"]]
