"""Combining the metrics of several workers."""

from __future__ import annotations

from dualmode.proxy.workers.shared_metrics import SharedMetrics, combine


def test_each_family_appears_once_with_the_samples_of_all_workers() -> None:
    page = b'# HELP a A.\n# TYPE a counter\na %d\n# HELP b B.\n# TYPE b gauge\nb{text="x} y"} 1.5\n'
    assert combine({0: page % 7, 1: b"", 2: page % 9}).decode().splitlines() == [
        "# HELP a A.",
        "# TYPE a counter",
        'a{worker="0"} 7',
        'a{worker="2"} 9',
        "# HELP b B.",
        "# TYPE b gauge",
        'b{text="x} y",worker="0"} 1.5',
        'b{text="x} y",worker="2"} 1.5',
    ]


def test_a_workers_shorter_metrics_text_replaces_its_longer_one_and_leaves_other_workers_intact() -> None:
    shared = SharedMetrics(3)
    for index, page in ((0, b"first"), (1, b"a long page"), (1, b"short")):
        shared.write(index, page)
    assert [shared.read(index) for index in range(3)] == [b"first", b"short", b""]
