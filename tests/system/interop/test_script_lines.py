"""Shell commands store the same bytes, print the same and exit alike with etcd's tools and with dualmode's."""

from __future__ import annotations

import difflib
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.harness.servers import ETCDCTL, ETCDUTL
from tests.system.interop.ctl import CtlRunner, ServerGroup, server_group_of
from tests.system.interop.server_pool import ServerPool
from tests.system.interop.shell import SCRIPT_TIMEOUT_SECONDS, Shell

pytestmark = pytest.mark.interop

_FILE: Final = Path(__file__).with_name("script_lines.txt")
#: The directory of another etcd release to compare with.
_PROGRAMS: Final = Path(os.environ.get("ETCD_PROGRAMS", ETCDCTL.parent))
#: Client log lines and help text, which differ between the programs.
_LOGS_AND_HELP: Final = re.compile(
    r'^(?:\{"level":|Deprecated: |In etcd v3.6, |Run \').*\n|^NAME:\n(?s:.*?)(?=^=> )', re.MULTILINE
)
#: etcdctl prints some errors twice.
_REPEATED_ERROR: Final = re.compile(r"^(Error: .*\n(?:(?!=> ).*\n)*?)\1", re.MULTILINE)


def scenarios() -> dict[str, list[str]]:
    """Map each scenario name to its shell commands."""
    _, *blocks = _FILE.read_text().split("\n== ")
    return {name: [line for line in lines if line] for name, *lines in map(str.splitlines, blocks)}


@pytest.fixture(scope="module")
def pair(server_pool: ServerPool) -> Iterator[ServerGroup]:
    server_group = server_group_of(ETCDCTL, etcd=server_pool.etcd(), dualmode=server_pool.etcd(purpose="ctl"))
    yield server_group
    server_group.close()


def make_shell(runner: CtlRunner, directory: Path) -> Shell:
    directory.mkdir()
    shell = Shell(directory, runner.server.url)
    if runner.name == "etcd":
        for program in (ETCDCTL, ETCDUTL):
            link = directory / "bin" / program.name
            link.unlink()
            link.symlink_to(_PROGRAMS / program.name)
    return shell


def run_script(runner: CtlRunner, shell: Shell, lines: list[str]) -> list[str]:
    """Return the output and exit codes of the commands, followed by the stored data."""
    script = "\n".join(f'{line}\necho "=> $?"' for line in lines)
    result = subprocess.run(
        ["bash", "-c", script],
        env=shell.environment,
        cwd=shell.directory,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=SCRIPT_TIMEOUT_SECONDS,
    )
    stored = runner.client.Range(key=b"\0", range_end=b"\0").kvs
    text = _REPEATED_ERROR.sub(r"\1", _LOGS_AND_HELP.sub("", result.stdout.decode(errors="backslashreplace")))
    return runner.normalised(text).splitlines() + [
        f"{kv.key!r} {kv.value!r} {kv.version} {bool(kv.lease)}" for kv in stored
    ]


@pytest.mark.full
@pytest.mark.parametrize("scenario", scenarios())
def test_shell_commands_behave_the_same_with_etcds_tools_and_dualmodes(
    pair: ServerGroup, tmp_path: Path, scenario: str
) -> None:
    pair.reset()
    lines = scenarios()[scenario]
    expected, actual = (
        run_script(runner, make_shell(runner, tmp_path / runner.name), lines) for runner in pair.runners
    )
    difference = "\n".join(difflib.unified_diff(expected, actual, "etcd", "dualmode", lineterm="", n=3))
    if difference:
        pytest.fail(difference, pytrace=False)


def test_at_least_100_commands_are_compared() -> None:
    """Only lines that call etcdctl or etcdutl count."""
    lines = [line for lines in scenarios().values() for line in lines]
    assert len([line for line in lines if re.search(r"\betcd(?:ctl|utl) ", line)]) >= 100
