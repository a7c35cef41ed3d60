"""A reader who pastes a page's commands into one shell, and compares their output with the page's."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.campaigns.runbooks.page import ROOT, STEP, operators_environment
from tests.harness.namespaces import unshare_command

TIMEOUT_SECONDS = 120
DIAGNOSE = "dualmode ctl diagnose\n"


def shows(output: str, example: str) -> bool:
    """Return whether `output` is the manual's `example`, apart from numbers, roles, spacing and what `...` omits."""

    def normalised(text: str) -> str:
        return "".join(re.sub(r"(?<![m\d])\d+(m\d+)?|leader|follower", "#", re.sub("-+", "-", text)).split())

    return bool(
        re.fullmatch(".*".join(re.escape(normalised(part)) for part in example.split("...")), normalised(output))
    )


class Reader:
    """A bash session that exits at the first failing command."""

    def __init__(self, shell: subprocess.Popen[str], transcript: Path) -> None:
        self._shell = shell
        self._transcript = transcript

    def run(self, commands: str, example: str = "...") -> str:
        """Run commands, wait until they have finished and their output matches `example`, and return the output."""
        offset, marker = self._transcript.stat().st_size, "--- done\n"
        print(f"{commands}\necho {marker}", file=self._shell.stdin, flush=True)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            printed = self._transcript.read_bytes()[offset:].decode(errors="replace")
            output = printed.replace(marker, "")
            if marker in printed and shows(output, example):
                return output
            may_continue = self._shell.poll() is None and (marker not in printed or commands.endswith("&\n"))
            assert may_continue, f"{commands}\nprinted:\n{output}\nexpected:\n{example}"
            assert time.monotonic() < deadline, f"{commands}\nis stuck after:\n{output[-3000:]}"
            time.sleep(0.1)

    def follow(self, page: str, before: Mapping[str, str] = {}, replaced: Mapping[str, str] = {}) -> None:
        """Run a page. `before` has commands by heading, which cause the trouble or do what the page says in words."""
        text, pending = (ROOT / "docs" / f"{page}.md").read_text(encoding="utf-8"), dict(before)
        for heading, commands, example in STEP.findall(text):
            for old, new in replaced.items():
                commands = commands.replace(old, new)
            if heading in pending:
                self.run(pending.pop(heading))
            elif commands == DIAGNOSE:
                self.diagnose(example or "... No problems found.")
            elif commands:
                self.run(commands, example or "...")
        assert not pending, f"{page} lacks these headings"

    def diagnose(self, example: str) -> None:
        """Repeat `ctl diagnose` until it prints `example`, since members take a moment to notice a change."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not shows(output := self.run(f"{DIAGNOSE.strip()} || true"), example):
            assert time.monotonic() < deadline, f"diagnose printed:\n{output}\nexpected:\n{example}"
            time.sleep(2)


@contextmanager
def open_reader(directory: Path) -> Iterator[Reader]:
    """Provide a reader in namespaces of its own, so that the manual's ports are free and no process outlives it."""
    transcript, environment = directory / "transcript", operators_environment(directory)
    environment["ETCDCTL_COMMAND_TIMEOUT"] = "15s"  # for a busy machine
    with transcript.open("ab") as output:
        streams = {"stdin": subprocess.PIPE, "stdout": output, "stderr": output}
        shell = subprocess.Popen(
            [*unshare_command(), "bash", "-e"], cwd=directory, env=environment, text=True, **streams
        )
    with shell:
        try:
            reader = Reader(shell, transcript)
            reader.run("ip link set lo up")
            yield reader
        finally:
            shell.kill()
