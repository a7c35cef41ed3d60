"""The restore procedure on a platform: its commands from the manual, and the three occasions for it."""

import json
import re
from contextlib import contextmanager

from tests.campaigns.runbooks.page import ROOT
from tests.system.platforms.checks import etcdctl

OCCASIONS = ("total-loss", "earlier-time", "snapshot-file")
CONFIRMED = "The cluster was restored from"


def steps(page, is_running, continuation=None):
    """Return the blocks of a page's section "Restoring", each as (the text that introduces it, its commands).

    `continuation` is the page and the heading of a section that replaces steps 4 to 6.
    """
    section = _section(page, "## Restoring")
    if continuation:
        section = section.partition("\n**4. ")[0] + _section(*continuation)
    assert re.findall(r"^\*\*(\d)\. ", section, re.MULTILINE) == list("123456")
    blocks = re.findall(r"(.*?)^```sh\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    blocks = [(" ".join(introduction.split()), commands) for introduction, commands in blocks]
    return [block for block in blocks if is_running or "If the cluster still runs" not in block[0]]


def _section(page, heading):
    text = (ROOT / "docs" / f"{page}.md").read_text(encoding="utf-8")
    return re.split(rf"\n#{{2,{heading.count('#')}}} ", text.partition(f"\n{heading}\n")[2])[0]


def paste_on_machines(cluster, choice, blocks):
    """Paste each of the `blocks` of `steps` on the machines that it names."""
    terminals = {machine.name: Terminal(machine, choice) for machine in cluster}
    for introduction, commands in blocks:
        where = introduction.rpartition(" On ")[2]
        for name, terminal in terminals.items():
            if name in where or where == "every machine:":
                terminal.paste(commands)
    assert CONFIRMED in terminals["m1"].transcript


class Terminal:
    """An operator's terminal on a machine, which keeps its variables from one block of commands to the next."""

    def __init__(self, shell, preparation):
        self._shell, self._variables = shell, shell.run("mktemp")
        self.transcript = ""
        self.paste(preparation)

    def paste(self, commands):
        names = "$(compgen -v | grep -E '^([a-z]|ETCDCTL_|AWS_|BACKUP_|COMPOSE_|IMAGE)')"
        output = self._shell.run(f". {self._variables}\n{commands}\ndeclare -p {names} >{self._variables}")
        print(f"$ {commands.strip()}\n{output}")
        self.transcript += output
        return output


class Deployment:
    """A cluster with a continuous backup, as a client on `host` sees it.

    `backup_command` runs `dualmode backup {}` on the job's location, in the shell `job_host`.
    """

    def __init__(self, host, addresses, job_host, backup_command):
        self._host, self._addresses = host, addresses
        self._job_host, self._backup_command = job_host, backup_command

    def ctl(self, words):
        return self._host.wait_for(f"{etcdctl(*self._addresses)} {words}")

    def write(self, words):
        """Run etcdctl, and return the revision."""
        return json.loads(self.ctl(f"{words} -w json"))["header"]["revision"]

    def wait_until_stored(self, revision):
        self._job_host.wait_for(f"{self._backup_command.format('list')} | grep -E '(to {revision}|-r{revision})\\b'")

    def keys(self, address):
        """Return all keys of one member, with their values, versions and revisions."""
        return json.loads(self._host.wait_for(f"{etcdctl(address)} get --prefix '' -w json"))["kvs"]

    @contextmanager
    def restored(self, occasion):
        """Provide the line that sets `choice`, and check that the block returns the cluster to that point.

        For a total loss, the block destroys the data. The other occasions are followed by a mistake.
        """
        self.wait_until_stored(self.write(f"put wanted/{occasion} yes"))
        expected, choice = self.keys(self._addresses[0]), ""
        if occasion == "earlier-time":
            now = self._host.run("sleep 2; date -Iseconds; sleep 2")  # A time selects a state to within a second.
            choice = f"--to '{now}'"
        elif occasion == "snapshot-file":
            self._host.run(f"{etcdctl(self._addresses[0])} snapshot save snapshot.db")
            choice = "--from snapshot.db"
        if choice:
            self.write("del --prefix wanted/")
            self.wait_until_stored(self.write("put mistake made"))
        yield f"choice=({choice})"
        for address in self._addresses:
            assert self.keys(address) == expected, address
        assert "Status: true" in self.ctl("auth status")
        self.wait_until_stored(self.write(f"put after/{occasion} yes"))
        self._job_host.run(self._backup_command.format("check --max-lag 5m"))
