"""Run the cluster scenarios at full size and print their results.

python -m tests.system.interop.clusters                                all scenarios
python -m tests.system.interop.clusters mixed --etcd etcd-3.4 --scale 4
python -m tests.system.interop.clusters tokens --etcd ./etcd           any etcd 3.5, by its path
python -m tests.system.interop.clusters upgrade --before ./dualmode    upgrade from another release, and back
"""

from __future__ import annotations

import inspect
import tempfile
import time
from pathlib import Path

import click

from tests.harness.cluster import PROGRAMS
from tests.system.interop.clusters.scenarios import SCENARIOS


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(list(SCENARIOS)))
@click.option("--etcd", "--theirs", default="etcd", help=f"{', '.join(PROGRAMS)}, or the path of an etcd.")
@click.option("--before", default="dualmode", help="Path of another dualmode release, for `upgrade`.")
@click.option("--scale", default=1.0, help="Factor for the number of operations.")
def main(names: tuple[str, ...], etcd: str, before: str, scale: float) -> None:
    """Run the named cluster scenarios, or all of them."""
    for name in names or SCENARIOS:
        scenario = SCENARIOS[name]
        parameters = inspect.signature(scenario).parameters
        options = {name: value for name, value in (("etcd", etcd), ("before", before)) if name in parameters}
        began = time.monotonic()
        with tempfile.TemporaryDirectory() as directory:
            scenario(Path(directory), scale, lambda text, name=name: click.echo(f"{name}: {text}"), **options)
        click.echo(f"{name}: passed in {time.monotonic() - began:.1f} s")


if __name__ == "__main__":
    main()
