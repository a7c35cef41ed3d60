"""A restore on a platform: its commands from the manual, and the three occasions for it."""

import json
from contextlib import contextmanager

from tests.campaigns.runbooks.page import ROOT, STEP
from tests.system.platforms.checks import etcdctl

OCCASIONS = ("total-loss", "earlier-time", "snapshot-file")
RESTORED = "The cluster continues at revision"


def manual(page):
    """Return the blocks of a page's section "Restoring": the previews, and then the start after a total loss."""
    text = (ROOT / "docs" / f"{page}.md").read_text(encoding="utf-8")
    section = text.partition("\n## Restoring\n")[2].partition("\n## ")[0]
    return [block for _, block, _ in STEP.findall(section) if block]


def restore(terminal, preview, choice=""):
    """Paste a block that ends with a preview, and then again with --apply, as the manual says."""
    printed = terminal.paste(f"{preview.strip()} {choice}")
    assert "Nothing was changed" in printed
    advised = " --discard-replaced" * ("--apply --discard-replaced" in printed)  # This follows an earlier rewind.
    assert RESTORED in terminal.paste(f"{preview.strip()} {choice} --apply{advised}")


class Terminal:
    """An operator's terminal on a machine, which keeps its variables from one block of commands to the next."""

    def __init__(self, shell, preparation=""):
        self._shell, self._variables = shell, shell.run("mktemp")
        self.transcript = ""
        self.paste(f"terminal=open\n{preparation}")  # Without any variable, `declare` would print all.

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
        """Provide the flags that choose a point, and check that the block returns the cluster to that point.

        For a total loss, the block destroys the data. The other occasions are followed by a mistake. For a snapshot
        file, the block restores `snapshot.db`.
        """
        self.wait_until_stored(self.write(f"put wanted/{occasion} yes"))
        expected, choice = self.keys(self._addresses[0]), ""
        if occasion == "earlier-time":
            now = self._host.run("sleep 2; date -Iseconds; sleep 2")  # A time selects a state to within a second.
            choice = f"--to '{now}'"
        elif occasion == "snapshot-file":
            self._host.run(f"{etcdctl(self._addresses[0])} snapshot save snapshot.db")
        if occasion != "total-loss":
            self.write("del --prefix wanted/")
            self.wait_until_stored(self.write("put mistake made"))
        yield choice
        for address in self._addresses:
            assert self.keys(address) == expected, address
        assert "Status: true" in self.ctl("auth status")
        self.wait_until_stored(self.write(f"put after/{occasion} yes"))
        self._job_host.run(self._backup_command.format("check --max-lag 5m"))
