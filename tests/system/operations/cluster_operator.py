"""An operator who diagnoses a cluster of three members with `ctl`."""

import json
import shutil
import time
from contextlib import contextmanager

from dualmode import Client
from dualmode.ctl.program import main

NAMES = ("m1", "m2", "m3")
TIMEOUT_SECONDS = 180  # A finding can outlast its cause by 150 s.
#: What other tests on the same machine can cause. These must end too.
BUSY_MACHINE = {"slow-disk", "slow-network", "overloaded"}


class Operator:
    """Runs `ctl` against a cluster, and keeps track of the writes that must survive."""

    def __init__(self, cluster, capsys):
        self.cluster, self._capsys = cluster, capsys
        self._root = cluster.tls and cluster.tls.for_user("root")
        self._written = []

    def ctl(self, *words, via=NAMES, tls=None):
        """Return the exit status and the output. `tls` replaces root's certificate."""
        endpoints = ",".join(self.cluster.members[name].url for name in via)
        flags = (tls or self._root).client_flags() if self._root else []
        status = main([f"--endpoints={endpoints}", *flags, *words], lambda: None, "dualmode ctl")
        return status, self._capsys.readouterr()

    def until(self, condition, *flags, **options):
        """Return the exit status and the first report that meets `condition`."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            status, output = self.ctl("diagnose", "-w", "json", *flags, **options)
            if condition(report := json.loads(output.out)):
                return status, report
            assert time.monotonic() < deadline, output.out
            time.sleep(0.5)

    def finds(self, problem, *texts, status):
        """Wait for a finding that contains `texts`, and return its remedy."""

        def matching(report):
            found = [one for one in report["findings"] if one["problem"] == problem]
            return [one for one in found if all(text in f"{one['evidence']} {one['remedy']}" for text in texts)]

        # An election or a busy machine can add a critical finding for a moment.
        severity = {0: "note", 1: "warning", 2: "critical"}[status]
        exited, report = self.until(lambda report: matching(report) and report["findings"][0]["severity"] == severity)
        assert exited == status
        return matching(report)[0]["remedy"]

    def client(self, *names):
        tls = self._root
        files = (
            {"ca_file": tls.authority, "cert_file": tls.client_certificate, "key_file": tls.client_key} if tls else {}
        )
        return Client(*(self.cluster.members[name].url for name in names), timeout=30, **files)

    def write(self, name="m1"):
        with self.client(name) as etcd:
            etcd.put(key := f"kept/{len(self._written)}", "value")
        self._written.append(key)

    def is_healthy_again(self):
        def is_healthy(report):
            states = sorted(member["state"] for member in report["members"])
            return not report["findings"] and states == ["follower", "follower", "leader"]

        assert self.until(is_healthy)[0] == 0
        self.write()
        for name in NAMES:
            with self.client(name) as etcd:
                assert all(etcd.get(key) for key in self._written)

    def restart(self, name, *flags):
        if self.cluster.members[name].process:
            self.cluster.stop(name)
        member = self.cluster.members[name]
        is_unattended = any("--cluster-hosts" in flag for flag in member.flags)
        usual, member.flags = member.flags, (*member.flags, *flags)
        self.cluster.launch(member, None if is_unattended else self.cluster.initial_cluster())
        member.flags = usual

    def lose(self, *names):
        for name in names:
            self.cluster.kill(name)
            shutil.rmtree(self.cluster.members[name].directory)

    @contextmanager
    def disk(self, name, suffix):
        file = self.cluster.directory / f"{name}.disk{suffix}"
        file.touch()
        yield
        file.unlink()
