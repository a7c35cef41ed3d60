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

from tests.interop.conftest import ServerPool
from tests.interop.ctl import ServerGroup, Side, server_group_of
from tests.interop.servers import ETCDCTL, ETCDUTL
from tests.interop.shell import SCRIPT_TIMEOUT_SECONDS, Shell

pytestmark = pytest.mark.interop

_FILE: Final = Path(__file__).with_name("script_lines.txt")
#: The directory of another etcd release to compare with.
_PROGRAMS: Final = Path(os.environ.get("ETCD_PROGRAMS", ETCDCTL.parent))
#: Client log lines and help text, which differ between the programs.
_OWN_WORDS: Final = re.compile(
    r'^(?:\{"level":|Deprecated: |In etcd v3.6, |Run \').*\n|^NAME:\n(?s:.*?)(?=^=> )', re.MULTILINE
)
#: etcdctl prints some errors twice.
_TWICE: Final = re.compile(r"^(Error: .*\n(?:(?!=> ).*\n)*?)\1", re.MULTILINE)


def situations() -> dict[str, list[str]]:
    """Map each scenario name to its shell commands."""
    _, *blocks = _FILE.read_text().split("\n== ")
    return {name: [line for line in lines if line] for name, *lines in map(str.splitlines, blocks)}


@pytest.fixture(scope="module")
def both_stores(server_pool: ServerPool) -> Iterator[ServerGroup]:
    server_group = server_group_of(ETCDCTL, theirs=server_pool.etcd(), ours=server_pool.etcd(purpose="ctl"))
    yield server_group
    server_group.close()


def shell_of(side: Side, folder: Path) -> Shell:
    folder.mkdir()
    shell = Shell(folder, side.server.url)
    if side.name == "theirs":
        for program in (ETCDCTL, ETCDUTL):
            link = folder / "bin" / program.name
            link.unlink()
            link.symlink_to(_PROGRAMS / program.name)
    return shell


def said(side: Side, shell: Shell, lines: list[str]) -> list[str]:
    """Return the output and exit codes of the commands, followed by the stored data."""
    script = "\n".join(f'{line}\necho "=> $?"' for line in lines)
    done = subprocess.run(
        ["bash", "-c", script],
        env=shell.environment,
        cwd=shell.folder,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=SCRIPT_TIMEOUT_SECONDS,
    )
    stored = side.client.Range(key=b"\0", range_end=b"\0").kvs
    text = _TWICE.sub(r"\1", _OWN_WORDS.sub("", done.stdout.decode(errors="backslashreplace")))
    return side.normalised(text).splitlines() + [
        f"{kv.key!r} {kv.value!r} {kv.version} {bool(kv.lease)}" for kv in stored
    ]


@pytest.mark.parametrize("situation", situations())
def test_shell_commands_behave_the_same(both_stores: ServerGroup, tmp_path: Path, situation: str) -> None:
    both_stores.reset()
    lines = situations()[situation]
    theirs, ours = (said(side, shell_of(side, tmp_path / side.name), lines) for side in both_stores.sides)
    difference = "\n".join(difflib.unified_diff(theirs, ours, "etcd", "ours", lineterm="", n=3))
    if difference:
        pytest.fail(difference, pytrace=False)


def test_at_least_100_commands_are_compared() -> None:
    """Only lines that call etcdctl or etcdutl count."""
    lines = [line for lines in situations().values() for line in lines]
    assert len([line for line in lines if re.search(r"\betcd(?:ctl|utl) ", line)]) >= 100
