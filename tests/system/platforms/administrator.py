"""An administrator who follows docs/systemd.md from a machine of her own, and is often interrupted."""

import random
import re
import secrets
import shlex
import shutil
import time
from contextlib import contextmanager
from pathlib import Path

from tests.campaigns.runbooks.page import ROOT, runbooks
from tests.releases import LAST_RELEASE, git_archive
from tests.system.platforms import machines
from tests.system.platforms.enclosure import Enclosure

MANUAL = runbooks(["systemd"])
APPLY = MANUAL["Applying the hosts' files"]
#: The administrator's own installation is not in the places where the hosts' files install theirs.
PREFIX = "/root/own"
LONGEST_WRITE_SECONDS = 3.0


@contextmanager
def office(directory, releases, programs=()):
    """Yield an enclosure with the administrator's installation, `programs`, and the releases in /root/COMMIT."""
    for commit in releases:
        (directory / f"{commit}.tar").write_bytes(git_archive(commit))
    mounts = {f"/mnt/{commit}.tar": directory / f"{commit}.tar" for commit in releases}
    mounts |= {f"/usr/local/bin/{name}": shutil.which(name) for name in programs}
    with Enclosure(directory, mounts, cgroup_version=2) as enclosure:
        machines.prepare(enclosure)
        enclosure.build_wheels()
        enclosure.run(f"python3 -m venv {PREFIX}; {PREFIX}/bin/pip install --no-index build/wheels/*.whl")
        for name in ("lock_holder.py", "kill_at.py"):
            enclosure.write(f"/root/{name}", Path(__file__).with_name(name).read_text())
        for commit in releases:
            enclosure.run(f"mkdir /root/{commit}; tar -xf /mnt/{commit}.tar -C /root/{commit}")
        enclosure.build_wheels(checkout=f"/root/{LAST_RELEASE}")
        yield enclosure


class Administrator:
    """The administrator's shell, and the hosts that she has booted."""

    def __init__(self, enclosure, seed=1):
        self._enclosure, self._random = enclosure, random.Random(seed)
        self.hosts = {}
        self.run("rm -rf deployment recovered tls application")

    def boot(self, *names):
        """Boot new machines, in place of any with the same names."""
        for name in names:
            if name in self.hosts:
                self.hosts.pop(name).shut_down("KILL")
            self.hosts[name] = machines.Machine(self._enclosure, name)

    def close(self):
        """Print the journals, and power the machines off."""
        for machine in self.hosts.values():
            if (journal := machine.attempt("journalctl -u 'dualmode*' -n 40")).returncode == 0:
                print(journal.stdout)
                machine.shut_down("KILL")

    def attempt(self, script):
        began_at = time.monotonic()
        result = self._enclosure.attempt(f"PATH={PREFIX}/bin:$PATH\n{script}", timeout_seconds=900)
        seconds = time.monotonic() - began_at
        print(f"$ {script.strip()}\n{result.stderr}{result.stdout}[{result.returncode}, {seconds:.0f} s]", flush=True)
        return result

    def run(self, script):
        result = self.attempt(script)
        assert result.returncode == 0
        return result.stdout

    def refused(self, script, reason):
        """Check that a command fails for `reason`, and changes nothing."""
        result = self.attempt(script)
        assert (result.returncode != 0, reason in result.stderr) == (True, True)
        assert not re.search("^changed", result.stdout, re.MULTILINE)

    def do(self, script):
        """Preview a job's `setup` command, kill it at a random step, and run it."""
        preparation, command, rest = re.fullmatch(r"(?s)(.*?)(dualmode setup [^\n]*)(.*)", script).groups()
        listing = "{ find deployment -type f -exec md5sum {} + 2>/dev/null || true; } | sort | md5sum"
        preview = f"{command} --dry-run | grep '^would change'"
        self.run(f'{preparation}before=$({listing}); {preview}; [ "$before" = "$({listing})" ]')
        self.attempt(f"{PREFIX}/bin/python /root/kill_at.py {self._random.randint(1, 6)} {PREFIX}/bin/{command}")
        return self.run(command + rest)

    def apply(self, hosts="m1 m2 m3", killed=None, is_reported=True):
        """Apply the files by the manual, in this order, after an attempt on each `killed` host, by default on all.

        `is_reported` is whether the files' release reports all that `status` checks.
        """
        loop = APPLY.replace("m1 m2 m3", hosts).replace("--wait 5m", "--wait 3m")
        for host in (hosts if killed is None else killed).split():
            step = self._random.randint(1, 18)
            self.attempt(self.on(host, f"python3 /root/kill_at.py {step} {host}.pyz --wait 20s"))
        result = self.attempt(loop)
        errors = re.findall("^(?:Error|Unfinished|Traceback)[^,\n]*", result.stderr, re.MULTILINE)
        assert (result.returncode, errors) == ((0, []) if is_reported else (1, ["Error: no problem was found"]))
        return result.stdout

    def apply_with_ansible(self, hosts="m1 m2 m3"):
        """Apply the files on all hosts at once, with the manual's task. Return how many hosts have changed."""
        [task] = re.findall(r"```yaml\n(- ansible.*?)```", (ROOT / "docs/systemd.md").read_text(), re.DOTALL)
        self._enclosure.write(
            "play.yml", "- hosts: all\n  gather_facts: false\n  tasks:\n" + re.sub("(?m)^(?=.)", "  ", task)
        )
        output = self.run(f"ansible-playbook -i {','.join(hosts.split())} -e ansible_become=false play.yml | cat")
        self.run("dualmode setup status --wait 3m")
        return output.count("changed=1")

    def on(self, host, command, file=""):
        """Return the script that delivers a file, by default the host's own, and runs a command there."""
        return f"scp {file or f'deployment/hosts/{host}.pyz'} {host}:{host}.pyz; ssh {host} {shlex.quote(command)}"

    def edit(self, expression):
        self.run(f"sed -i {shlex.quote(expression)} deployment/cluster.yml")

    def as_user(self, directory, words):
        """Return the script that runs `dualmode ctl` with a user's directory."""
        return f"(cd {directory}; set -a; . ./client.env; dualmode ctl {words})"

    @contextmanager
    def application(self, job, directory="deployment/users/billing"):
        """Write and hold a lock during the block, with a copy of a user's directory. No write may be slow or lost."""
        name = f"application-{secrets.token_hex(4)}"
        log = f"/var/log/{name}.log"
        self._enclosure.run(f"rm -rf application; cp -r {directory} application; touch {log}")
        self._enclosure.start(name, f"{PREFIX}/bin/python /root/lock_holder.py application")
        more = f"lines=$(wc -l <{log}); until [ $(wc -l <{log}) -gt $((lines + 3)) ]; do sleep 0.2; done"
        try:
            self._enclosure.run(more, timeout_seconds=60)
            yield
            self._enclosure.run(more, timeout_seconds=60)
        finally:
            self._enclosure.attempt(
                f"touch application/stop; until grep -qE '^(stopped|Traceback)' {log}; do sleep 0.2; done", "", 70
            )
            print(self._enclosure.run(f"grep -v ^wrote {log} | tail -n 20 || true"))
        lines = [line.split() for line in self._enclosure.run(f"grep -v ^retry {log}").splitlines()]
        assert {line[0] for line in lines} == {"wrote", "stopped"}
        stored = self._enclosure.run(
            f"PATH={PREFIX}/bin:$PATH; " + self.as_user("application", "get --prefix billing/ --keys-only")
        )
        assert {line[1] for line in lines[:-1]} <= set(stored.split())
        seconds, moment = max((float(line[2]), line[3]) for line in lines[:-1])
        print(f"{job}: {len(lines) - 1} writes, of which the longest took {seconds:.2f} s, at {moment}")
        assert seconds < LONGEST_WRITE_SECONDS
