"""A sample of the scenarios in `python -m tests.kubernetes`."""

import pytest

from tests.installation.image import image_under_test
from tests.interop.namespaces import run_in_namespaces
from tests.kubernetes.chart import needs

pytestmark = [pytest.mark.slow, needs("helm", "coredns", "rclone", "setpriv")]


def test_the_charts_pods_form_repair_and_restore_a_cluster(tmp_path):
    """The runner starts the Helm chart's pods in Linux namespaces, and prints a line per passed scenario."""
    scenarios = ("deleted_volume", "restore")
    options = {"directory": tmp_path, "timeout_seconds": 600, "needs_root": image_under_test() is not None}
    output = run_in_namespaces("tests.kubernetes", "--megabytes=1", *scenarios, **options)
    assert [line.partition(":")[0] for line in output.splitlines()] == ["cold start", *scenarios]
