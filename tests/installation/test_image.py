"""The image built from conf/Containerfile, which holds the result of `DUALMODE_COMPILED=1 pip install`."""

import pytest

from tests.installation.image import image_under_test
from tests.interop.namespaces import run_in_namespaces

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not image_under_test(), reason="run `make image test-image`")]


def run(check, directory):
    module = "tests.installation.containers"
    return run_in_namespaces(module, check, directory=directory, timeout_seconds=400, needs_root=True)


def test_a_container_is_healthy_as_its_own_user_stops_on_sigterm_and_keeps_its_keys(tmp_path):
    assert run("single_member", tmp_path) == "passed\n"


def test_three_compiled_members_with_mutual_tls_serve_etcdctl_through_a_proxy(tmp_path):
    assert run("cluster_behind_a_proxy", tmp_path) == "passed\n"
