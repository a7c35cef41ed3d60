"""Installing the wheel into a project that has another etcd client changes none of its packages and breaks no test."""

import re
import subprocess
import sys
import venv

import pytest

from tests.harness.servers import start_etcd
from tests.system.installation.make_targets import ROOT, TIMEOUT_SECONDS
from tests.system.installation.users import new_users_environment

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.plain]

WITH_ETCD3 = """
import warnings

with warnings.catch_warnings(action="ignore"):  # Its generated code is deprecated.
    import etcd3

def round_trip(port):
    with etcd3.client("127.0.0.1", port, timeout=30) as client:
        client.put("key", "value", lease=client.lease(60))
        return client.get("key")[0]
"""
WITH_AETCD = """
import asyncio
import aetcd

def round_trip(port):
    async def run():
        async with aetcd.Client("127.0.0.1", port, timeout=30) as client:
            await client.put(b"key", b"value", lease=await client.lease(60))
            return (await client.get(b"key")).value
    return asyncio.run(run())
"""
WITH_ETCD3GW = """
import etcd3gw

def round_trip(port):
    client = etcd3gw.client("127.0.0.1", port, timeout=30)
    with client.session:
        client.put("key", "value", lease=client.lease(60))
        return client.get("key")[0]
"""
#: Each project's pins, some of them on packages that dualmode needs too, and its module.
PROJECTS = {
    "etcd3": ("etcd3==0.12.0 protobuf==3.20.3 tenacity==6.3.1 pytest==7.4.4", WITH_ETCD3),
    "aetcd": ("aetcd==1.0.0 pytest==8.4.2 httpx==0.27.2 PyJWT==2.9.0", WITH_AETCD),
    "etcd3gw": ("etcd3gw==2.4.2 pytest protobuf==4.25.0 bcrypt==4.0.1", WITH_ETCD3GW),
}

OWN_TEST = """
from storage import round_trip

def test_with_etcd():
    assert round_trip({port}) == b"value"
"""
NEW_TEST = """
from urllib.parse import urlsplit
from storage import round_trip

def test_with_the_fixture(etcd_member, etcd):
    assert round_trip(urlsplit(etcd_member.url).port) == b"value"
    assert etcd.get("key").text == "value"
"""
ANYIO_TEST = """
import asyncio
import pytest

@pytest.mark.anyio
async def test_on_asyncio():
    await asyncio.sleep(0.001)
"""


class Project:
    """A directory with its own virtual environment."""

    def __init__(self, directory, *requirements):
        self.directory = directory
        venv.create(directory / ".venv")
        self._python = directory / ".venv/bin/python"
        self.pip("install", *requirements)

    def pip(self, *arguments):
        result = self._run(sys.executable, "-m", "pip", "--python", self._python, *arguments)
        assert result.returncode == 0, result.stdout
        return result.stdout

    def versions(self):
        return set(re.findall(r"^\S+==\S+$", self.pip("freeze"), re.MULTILINE))

    def test(self, **modules):
        """Add `modules`, run all tests with warnings as errors, and return pytest's output."""
        for name, source in modules.items():
            (self.directory / f"{name}.py").write_text(source)
        # From Python 3.12 on, the pinned releases of protobuf and pytest use deprecated functions themselves.
        tolerated = ["-Wignore::DeprecationWarning"] if sys.version_info >= (3, 12) else []
        return self._run(self._python, "-m", "pytest", "-q", "-Werror", *tolerated).stdout

    def _run(self, *command):
        options = {"cwd": self.directory, "env": new_users_environment(), "timeout": TIMEOUT_SECONDS}
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheel")
    command = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", directory]
    subprocess.run(command, cwd=ROOT, check=True, timeout=TIMEOUT_SECONDS)
    return next(directory.glob("*.whl"))


@pytest.mark.interop
@pytest.mark.parametrize("client", PROJECTS)
def test_a_project_keeps_its_versions_and_uses_the_fixture_with_its_own_client(client, wheel, tmp_path):
    pins, storage = PROJECTS[client]
    project = Project(tmp_path / "project", *pins.split())
    with start_etcd(tmp_path) as etcd:
        output = project.test(storage=storage, test_own=OWN_TEST.format(port=etcd.port))
        assert "\n1 passed in" in output, output
        before = project.versions()

        project.pip("install", wheel)
        assert {pin for pin in pins.split() if "==" in pin} < before < project.versions()
        project.pip("check")
        output = project.test(test_new=NEW_TEST)
        assert "\n2 passed in" in output, output


def test_the_manual_has_the_error_and_the_cure_for_anyio_tests_that_begin_to_run_on_trio(wheel, tmp_path):
    project = Project(tmp_path, "pytest", "anyio")
    assert "\n1 passed in" in project.test(test_own=ANYIO_TEST)
    project.pip("install", wheel)
    error = re.search(r"^E +(RuntimeError: .*)", project.test(), re.MULTILINE)[1]
    cure = (ROOT / "examples/fastapi_service/conftest.py").read_text()
    assert "\n1 passed in" in project.test(conftest=cure)
    page = (ROOT / "docs/python-testing.md").read_text()
    assert error in page
    assert all(line in page for line in cure.splitlines()[-3:])
