"""A Debian machine in namespaces and cgroups of its own. It has no route out, and leaves the host unchanged."""

import os
import secrets
import shlex
import subprocess
import tempfile
from pathlib import Path

import psutil
import pytest

from dualmode.embed.member import wait_until
from tests.campaigns.runbooks.page import runbooks
from tools import debian, image, platforms

TIMEOUT_SECONDS = 300
_COMPILE_TIMEOUT_SECONDS = 1500
#: The copy of the checkout, which is the working directory of all commands.
CHECKOUT = "/root/checkout"
_CHECKOUT_FILES = (
    "conf docs dualmode requirements hatch_build.py hatch_readme.py hatch_training.py pyproject.toml README.md "
    "LICENSE NOTICE"
)
_NAMESPACES = ("--cgroup", "--mount", "--net", "--pid", "--uts", "--ipc")
_ENVIRONMENT = {"PATH": debian.PATH, "HOME": "/root", "LC_ALL": "C.UTF-8", "PODMAN_IGNORE_CGROUPSV1_WARNING": "1"}


class Shell:
    """Root's shell on some machine. `prefix` is the command that enters the machine."""

    def __init__(self, prefix):
        self.prefix = prefix

    def attempt(self, script, text="", timeout_seconds=TIMEOUT_SECONDS):
        """Run a script with `text` as its input, and return the `CompletedProcess`."""
        command = [*self.prefix, "timeout", str(timeout_seconds), "bash", "-eo", "pipefail", "-c"]
        # Daemons would keep pipes open.
        with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
            streams = {"input": text, "stdout": output, "stderr": errors, "text": True}
            result = subprocess.run(
                [*command, f"cd {CHECKOUT}\n{script}"], env=_ENVIRONMENT, timeout=timeout_seconds + 30, **streams
            )
            output.seek(0)
            errors.seek(0)
            result.stdout, result.stderr = output.read(), errors.read()
        return result

    def run(self, script, text="", timeout_seconds=TIMEOUT_SECONDS):
        """Run a script that must succeed, and return its output."""
        result = self.attempt(script, text, timeout_seconds)
        assert result.returncode == 0, (
            f"{script}\nexit code {result.returncode}\n{result.stdout[-3000:]}{result.stderr[-3000:]}"
        )
        return result.stdout.strip()

    def wait_for(self, command):
        """Repeat a command until it succeeds, and return that attempt's output."""
        return self.run(f'until output=$({command}); do sleep 1; done; echo "$output"')

    def write(self, path, text):
        """Create a file and its directory."""
        self.run(f"mkdir -p $(dirname {path}); cat >{path}", text)

    def start(self, name, command):
        """Start a daemon that logs to /var/log/NAME.log."""
        self.run(f"setsid --fork {command} >>/var/log/{name}.log 2>&1 </dev/null")


class Enclosure(Shell):
    """The machine. Its files are in `directory`, and `mounts` maps paths in it to the host's read-only files.

    systemd and Podman get cgroup version 2, without controllers. Docker and the kubelet need controllers, which
    version 2 could delegate only by moving the host's processes. They therefore get version 1.
    """

    def __init__(self, directory, mounts, cgroup_version):
        self._directory = directory
        mounts = mounts | {"/mnt/wheels": platforms.OUTPUT / "wheels"}
        self._mounts = [f"{source}:{target}" for target, source in mounts.items()]
        own = _own_cgroups()
        if ("memory" if cgroup_version == 1 else "") not in own:
            pytest.skip(f"needs cgroup version {cgroup_version}, which this machine has not mounted")
        if not image.can_mount_overlay(directory):
            pytest.skip(f"cannot mount an overlay in {directory}: set TMPDIR to a directory on a disk")
        self._hierarchies = " ".join(own).strip() if cgroup_version == 1 else ""
        self._cgroups = [parent / f"dualmode-test-{secrets.token_hex(4)}" for parent in own.values()]
        self._process = None
        checkout = directory / f"upper{CHECKOUT}"
        checkout.mkdir(parents=True)
        subprocess.run(["cp", "-r", *_CHECKOUT_FILES.split(), checkout], cwd=platforms.ROOT, check=True)

    def __enter__(self):
        try:
            self._boot()
        except BaseException:
            self._cut_power()
            raise
        return self

    def __exit__(self, *_):
        self._cut_power()

    def build_wheels(self, is_compiled=False, checkout=CHECKOUT):
        """Build a checkout as the manual does, but from the downloaded wheels and with this process's CFLAGS."""
        build = runbooks(["systemd"])["Compiling the program"]
        if not is_compiled:
            build = build.replace("DUALMODE_COMPILED=profiled", "")
        variables = f"PIP_NO_INDEX=1 PIP_FIND_LINKS=/mnt/wheels CFLAGS={shlex.quote(os.environ.get('CFLAGS', ''))}"
        self.run(f"cd {checkout}; export {variables}\n{build}", timeout_seconds=_COMPILE_TIMEOUT_SECONDS)

    def install_dualmode(self, is_compiled=False):
        """Build the checkout, and install it with its units."""
        self.build_wheels(is_compiled)
        self.run(runbooks(["own-units"])["Installing the program"])

    def connect(self, device, other, other_device):
        """Create a network device here, with a cable to a new device in the enclosure `other`."""
        link = f"ip link add {device} type veth peer name {other_device} netns {other._init_pid}"
        subprocess.run(["nsenter", f"--target={self._init_pid}", "--net", *link.split()], check=True)

    def power_cycle(self):
        """Kill all processes, and start again with the same disks, an empty /run and a new network."""
        self._cut_power()
        self._boot()

    def _boot(self):
        try:
            subprocess.run(["unshare", *_NAMESPACES, "--fork", "true"], check=True)
            for cgroup in self._cgroups:
                cgroup.mkdir()
                for name in ("cpuset.cpus", "cpuset.mems"):
                    if (cgroup / name).exists() and (cgroup.parent / name).exists():
                        (cgroup / name).write_text((cgroup.parent / name).read_text())
        except (OSError, subprocess.CalledProcessError) as error:
            pytest.skip(f"cannot create namespaces and cgroups: {error}")
        join = ["sh", "-ec", "".join(f"echo $$ >'{one}/cgroup.procs'; " for one in self._cgroups) + 'exec "$@"', "sh"]
        script = [Path(__file__).with_name("enclose.sh"), platforms.OUTPUT / "root", self._hierarchies, *self._mounts]
        self._process = subprocess.Popen(
            [*join, "unshare", *_NAMESPACES, "--kill-child", "bash", *script],
            cwd=self._directory,
            env=_ENVIRONMENT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._process.stdout.readline() == b"ready\n", "the enclosure did not start"
        [init] = psutil.Process(self._process.pid).children()
        self._init_pid = init.pid
        self.prefix = [*join, "nsenter", f"--target={init.pid}", *_NAMESPACES]

    def _cut_power(self):
        self.prefix = None  # The process ID may be used again.
        if self._process is not None:
            self._process.communicate(timeout=TIMEOUT_SECONDS)
            self._process = None
        wait_until(self._remove_cgroups, TIMEOUT_SECONDS, "the enclosure's cgroups are empty")

    def _remove_cgroups(self):
        for cgroup in self._cgroups:
            for directory in sorted(cgroup.glob("**/"), reverse=True):
                directory.rmdir()
        return True


def _own_cgroups():
    """Return this process's cgroup in each mounted hierarchy, by its controllers. Version 2 has the empty name."""
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    found = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        for _, point, kind, options, *_ in mounts:
            if (kind == "cgroup" and f",{controllers}," in f",{options},") or (kind == "cgroup2" and not controllers):
                found[controllers] = Path(point + path)
    return found
