"""Print docs/metrics.md from the catalogue of metrics."""

from __future__ import annotations

from dualmode.status.catalogue import FAMILIES

_HEAD = """\
# Metrics

Members and proxies serve these metrics in addition to [etcd's](monitoring.md#metrics-and-alerts), each where its
feature is in use. [Scheduled backups](backup.md) write their own to a file.
`python -m tools.metrics_page` generates this page.

| Metric | Type | Labels | Meaning |
| --- | --- | --- | --- |
"""


def page() -> str:
    """Return the page."""
    own = [FAMILIES[name] for name in sorted(FAMILIES) if name.startswith("dualmode_")]
    rows = [(f"`{one.name}`", one.kind, ", ".join(f"`{label}`" for label in one.labels), one.help) for one in own]
    return _HEAD + "".join(f"| {' | '.join(row)} |\n" for row in rows)


if __name__ == "__main__":
    print(page(), end="")
