"""The programs of a history: the releases of etcd that it is upgraded through, and the dualmode under test."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.campaigns.comparison import programs
from tests.harness.servers import DEBIAN_ETCD, ETCD

#: Debian's 3.4, the wheel's 3.5.1, and the newer 3.5 of `make comparison-programs`.
USUAL_PROGRAMS = (DEBIAN_ETCD, ETCD, programs.ETCD)


@dataclass(frozen=True, order=True)
class Release:
    version: tuple[int, ...]
    program: Path

    def __str__(self):
        return ".".join(map(str, self.version))

    @property
    def cluster_version(self):
        return f"{self.version[0]}.{self.version[1]}"

    @property
    def restorer(self):
        """The program that has this release's `snapshot restore`."""
        return self.program.with_name("etcdctl" if self.version < (3, 5) else "etcdutl")


def find_releases(paths):
    """Return the releases of these etcd programs, oldest first."""
    versions = {path: subprocess.check_output([path, "--version"], text=True).split()[2] for path in paths}
    return sorted(Release(tuple(map(int, version.split("."))), path) for path, version in versions.items())


def releases_or_skip(paths):
    """Return the releases of these etcd programs, or skip the test if one is missing."""
    if missing := [str(path) for path in paths if not path.exists()]:
        pytest.skip(f"needs {', '.join(missing)}, from Debian's etcd-server and `make comparison-programs`")
    return find_releases(paths)


def prepare_worker(source):
    """Make this process's members run the dualmode in `source`. Their fork server inherits the import path."""
    sys.path.insert(0, str(source))
    os.environ["GOMAXPROCS"] = "1"  # With more threads, an idle etcd spends most of its CPU time on scheduling.
