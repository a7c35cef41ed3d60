"""Rendering of metrics in Prometheus' text format (0.0.4).

prometheus-client takes about 10 microseconds per sample, so the gRPC counters alone would block the event loop for 10
ms per scrape. It also cannot produce etcd's counter names that do not end in `_total`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping

from dualmode.runtime.frozen import frozen
from dualmode.runtime.metrics import Histogram

Number = int | float
Labels = tuple[str, ...]
#: A single sample, or a sample for each tuple of label values.
Value = Number | Histogram | Mapping[Labels, Number] | Mapping[Labels, Histogram]


@frozen
class Family:
    """A metric's name, type ("counter", "gauge" or "histogram"), description and label names."""

    name: str
    kind: str
    help: str
    labels: Labels = ()

    @property
    def order(self) -> tuple[int, ...]:
        """The labels' indexes sorted by name. Go's client writes them in that order, and scripts match its output."""
        return tuple(sorted(range(len(self.labels)), key=self.labels.__getitem__))


def number_text(value: Number) -> str:
    """Format a number as Go does: integral values below 1e21 have no decimal point or exponent."""
    if isinstance(value, int):
        return str(value)
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    return str(int(value)) if value.is_integer() and abs(value) < 1e21 else repr(value)


def label_text(names: Iterable[str], values: Iterable[str]) -> str:
    """Format labels as `{name="value",...}`, or return "" if there are none."""
    pairs = [f'{name}="{_escaped(value)}"' for name, value in zip(names, values, strict=True)]
    return "{" + ",".join(pairs) + "}" if pairs else ""


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')


def render(family: Family, value: Value) -> str:
    """Format a metric family with its HELP and TYPE lines and its samples, in the order of `value`."""
    lines = [f"# HELP {family.name} {family.help}", f"# TYPE {family.name} {family.kind}"]
    samples = value.items() if isinstance(value, Mapping) else [((), value)]
    order = family.order
    names = tuple(family.labels[index] for index in order)
    for unsorted, sample in samples:
        labels = tuple(unsorted[index] for index in order)
        if isinstance(sample, Histogram):
            lines += _histogram(family.name, names, labels, sample)
        else:
            lines.append(f"{family.name}{label_text(names, labels)} {number_text(sample)}")
    return "\n".join(lines) + "\n"


def _histogram(name: str, names: Labels, labels: Labels, histogram: Histogram) -> Iterator[str]:
    for bound, count in histogram.cumulative():
        yield f"{name}_bucket{label_text((*names, 'le'), (*labels, bound))} {count}"
    text = label_text(names, labels)
    yield f"{name}_sum{text} {number_text(histogram.total)}"
    yield f"{name}_count{text} {histogram.count}"
