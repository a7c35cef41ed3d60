"""`dualmode-client` works with only its declared dependencies, and can be installed alongside `dualmode`."""

from __future__ import annotations

import shutil
import subprocess
import sys
import sysconfig
import tomllib
import zipfile
from pathlib import Path

import pytest

import dualmode

PACKAGE = Path(__file__).parents[2] / "packages" / "client"
#: `.ci/run` installs this version, on which only the client runs.
NEWEST_PYTHON = PACKAGE.parents[1] / "build" / "python-3.15" / "bin" / "python"
SERVICE = """
import asyncio, sys, threading
import dualmode, trio

async def main(event):
    async def work(held):
        assert await etcd.transact(held.condition, then=[dualmode.Put("led", "yes")])
        event.set()
        await held.wait_lost()

    async with dualmode.AsyncClient(sys.argv[1], insecure=True) as etcd, etcd.mirror("web") as mirror:
        async with etcd.register("web", "up"), etcd.lead("leader", "a", work):
            await event.wait()
            assert await mirror.wait_for((await etcd.get("web")).mod_revision, 60)

asyncio.run(main(asyncio.Event()))
trio.run(main, trio.Event())
led = threading.Event()
with dualmode.Client(sys.argv[1], insecure=True) as etcd, etcd.lock("door"):
    with etcd.register("web", "up"), etcd.lead("leader", "a", lambda held: (led.set(), held.wait_lost())):
        assert led.wait(60)
print(*sys.version_info[:2])
"""
PROGRAM = """
import asyncio, sys
import dualmode
assert dualmode.__file__.startswith(sys.path[0]), dualmode.__file__

async def main():
    async with dualmode.AsyncClient(sys.argv[1]) as etcd:
        async with etcd.lock("door"):
            return (await etcd.get("a")).text

with dualmode.Client(sys.argv[1]) as etcd, etcd.lock("door"):
    etcd.put("a", "b")
    assert etcd.watch("a", from_revision=1).next(10).text == "b"
assert asyncio.run(main()) == "b"
try:
    dualmode.Member
except ImportError as error:
    print(error)
from dualmode import *
assert "Member" not in dir(dualmode) and "Client" in dir(dualmode)
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("client")
    command = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(directory)]
    subprocess.run(command, cwd=PACKAGE, check=True, capture_output=True, timeout=120)
    (wheel,) = directory.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(directory / "site")
    dependencies = tomllib.loads((PACKAGE / "pyproject.toml").read_text())["project"]["dependencies"]
    assert [dependency.partition(">")[0] for dependency in dependencies] == ["hpack", "protobuf"]
    for package in ("hpack", "google"):
        (directory / "site" / package).symlink_to(Path(sysconfig.get_path("purelib"), package))
    return directory / "site"


@pytest.mark.slow
@pytest.mark.plain  # The wheel is built from a source checkout.
def test_the_client_package_works_standalone(installed: Path) -> None:
    """With only the `dualmode-client` wheel, the program uses both clients and prints the error for `Member`."""
    with dualmode.Member() as member:
        program = f"import sys; sys.path.insert(0, {str(installed)!r})\n{PROGRAM}"
        command = [sys.executable, "-I", "-S", "-c", program, member.url]
        result = subprocess.run(command, cwd=installed, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    assert result.stdout == "Member is not part of dualmode-client; install the dualmode package\n"


@pytest.mark.full
@pytest.mark.plain
@pytest.mark.skipif(not NEWEST_PYTHON.exists(), reason="needs Python 3.15 from conda-forge, which .ci/run installs")
def test_the_client_package_installs_and_runs_on_the_newest_python(installed: Path, tmp_path: Path) -> None:
    (wheel,) = installed.parent.glob("*.whl")
    python = tmp_path / "bin" / "python"
    subprocess.run([NEWEST_PYTHON, "-m", "venv", tmp_path], check=True, timeout=300)
    subprocess.run([python, "-m", "pip", "install", "--quiet", f"{wheel}[trio]"], check=True, timeout=600)
    with dualmode.Member(auto_tls=True) as member:
        command = [python, "-I", "-W", "error", "-c", SERVICE, member.url]
        result = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (result.stdout, result.stderr) == ("3 15\n", "")


@pytest.mark.slow
def test_the_client_wheel_shares_no_file_with_the_full_package(installed):
    assert not (installed / "dualmode").exists()


@pytest.mark.parametrize("is_editable", [False, True])
def test_the_full_package_takes_precedence(installed, tmp_path, is_editable):
    """If both `dualmode-client` and `dualmode` are installed, `import dualmode` finds the latter."""
    site = shutil.copytree(installed, tmp_path / "site", symlinks=True)
    full = (tmp_path if is_editable else site) / "dualmode"
    full.mkdir()
    (full / "__init__.py").write_text("KIND = 'full'")
    program = f"import site; site.addsitedir({str(site)!r}); import sys; sys.path.append({str(tmp_path)!r})"
    command = [sys.executable, "-I", "-S", "-c", f"{program}; import dualmode; print(dualmode.KIND)"]
    assert subprocess.run(command, capture_output=True, text=True, timeout=60).stdout == "full\n"
