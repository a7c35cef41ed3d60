"""On Python 3.15, which has no RocksDB, the wheel and a git URL work outside the checkout."""

import os
import shutil
import subprocess
import sys
from itertools import takewhile

import pytest

from tests.embed.examples import write_examples
from tests.harness.processes import free_port
from tests.system.installation.make_targets import ROOT, TIMEOUT_SECONDS
from tests.system.installation.users import USE_BOTH_MODES, make_clone, new_users_environment

NEWEST_PYTHON = ROOT / "build" / "python-3.15" / "bin" / "python3"
pytestmark = [
    pytest.mark.full,
    pytest.mark.plain,
    pytest.mark.skipif(not NEWEST_PYTHON.exists(), reason="needs Python 3.15, which .ci/run installs"),
]


@pytest.fixture(scope="module", params=["wheel", "git"])
def variables(request, tmp_path_factory):
    """The variables of a shell in which a new environment with dualmode and pytest is active."""
    directory = tmp_path_factory.mktemp("installed")
    clone = make_clone(directory / "clone")
    source = f"git+file://localhost{clone}"
    if request.param == "wheel":
        subprocess.run([sys.executable, "-m", "hatchling", "build", "--target=wheel"], cwd=clone, check=True)
        [source] = clone.glob("dist/*.whl")
    subprocess.run([NEWEST_PYTHON, "-m", "venv", directory / "venv"], check=True)
    variables = new_users_environment() | {"PATH": f"{directory}/venv/bin:{os.environ['PATH']}"}
    run(["pip", "install", source, "pytest"], variables | {"CC": "false"}, directory)  # It must need no compiler.
    shutil.rmtree(clone)
    return variables


def run(command, variables, directory):
    return subprocess.check_output(command, env=variables, cwd=directory, text=True, timeout=TIMEOUT_SECONDS)


def test_a_member_and_a_proxy_serve(variables, tmp_path):
    assert "Python Version: 3.15" in run(["dualmode", "version"], variables, tmp_path)
    run(["python", "-c", USE_BOTH_MODES, str(free_port())], variables, tmp_path)


def test_the_readmes_tests_pass(variables, tmp_path):
    _, tests = write_examples(tmp_path)
    assert "2 passed" in run(["pytest", *(file for file in tests if "README" in file.name)], variables, tmp_path)


def test_a_cluster_serves_the_commands_that_it_prints(variables, tmp_path):
    ports = [str(free_port()) for _ in range(6)]
    command = ["dualmode", "cluster", "--client-ports", *ports[:3], "--peer-ports", *ports[3:]]
    with subprocess.Popen(command, env=variables, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as cluster:
        try:
            printed = takewhile(lambda line: "Ctrl-C" not in line, cluster.stdout)
            script = "".join(line for line in printed if line.startswith("    "))
            assert run(["sh", "-ec", script], variables, tmp_path) == "OK\n"
        finally:
            cluster.terminate()
    assert "sqlite" in (tmp_path / "cluster.etcd" / "m1.log").read_text().lower()
