"""The operator's backup location, and what a restore of its newest backup must have."""

from __future__ import annotations

from dualmode.api import mvccpb
from dualmode.storage.bbolt.files import open_mapped
from tests.campaigns.recoveries.clients import Violation
from tests.campaigns.recoveries.hosts import run_command

#: The prefix of the keys that mark a survivor or an earlier point which the operator has chosen.
CHOSEN = b"chosen/"


def keys_in(snapshot):
    """Return the keys of a snapshot. The campaign deletes none."""
    with open_mapped(snapshot) as mapped:
        return {mvccpb.KeyValue.FromString(record).key for _, record in mapped.bbolt.items(b"key")} - {b""}


class Backups:
    """A location that keeps every backup, and the keys of each."""

    def __init__(self, directory):
        self._directory = directory
        self.location = directory / "backups"
        self.keys_by_name = {}

    def take(self, host):
        """Back up the cluster of `host`, check the location, and return what happened."""
        flags = ("--keep=", "--reserve-bytes=0", f"--endpoints={host.target}")
        status, _ = run_command(self._directory, "backup", "take", self.location, *flags)
        for path in self.location.glob("*.db"):
            self.keys_by_name.setdefault(path.name, keys_in(path))
        return f"status {status}, {self._check_newest()}"

    def _check_newest(self):
        output = self._directory / "newest.db"
        output.unlink(missing_ok=True)
        flags = ("--output", output, "--reserve-bytes=0")
        status, printed = run_command(self._directory, "backup", "prepare", self.location, *flags)
        if status:
            if "--candidate" not in printed:
                raise Violation(f"the newest backup cannot be restored: {printed}")
            return "a restore would ask for the history"
        restored = keys_in(output)
        for name, keys in self.keys_by_name.items():
            is_chosen = any(key.startswith(CHOSEN) for key in restored - keys)
            if not (keys <= restored or is_chosen):
                raise Violation(f"the newest backup silently lacks writes: {sorted(keys - restored)} of {name}")
        return "a restore would lack nothing unchosen"
