"""A directory of `dualmode setup`, with a stand-in for the wheels, and members that report its files."""

import base64
import hashlib
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding

from dualmode.commands.setup.command import SETUP
from dualmode.commands.setup.comparison import Report
from dualmode.commands.setup.host.manifest import BACKUP_UNITS, MEMBER_UNIT, Manifest
from dualmode.commands.setup.host.members import CallError
from dualmode.commands.setup.host.program import archive, unpack
from dualmode.ctl.invocation.local_tools import run_tool
from dualmode.edge.tls.certificates import read_certificates

HOSTS = ["m1", "m2", "m3"]


def write_wheels(directory, release="0.14.0"):
    """Write a wheel that has only what `setup` reads."""
    files = {f"dualmode/manual-files/conf/{unit}": release.encode() for unit in (MEMBER_UNIT, *BACKUP_UNITS)}
    files["dualmode/version.py"] = f'__version__ = "{release}"\nOLDEST_PEER: Final = "0.13.0"\n'.encode()
    files |= {} if release == "0.13.0" else {"dualmode/loaded.py": b""}
    Path(directory).mkdir()
    Path(directory, f"dualmode-{release}-py3-none-any.whl").write_bytes(archive(files))


def setup(line):
    """Run `dualmode setup` in the working directory, and return its exit status."""
    return run_tool(SETUP, line.split())


def edit(old, new):
    file = Path("deployment/cluster.yml")
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def contents(directory="deployment"):
    return {str(file): file.read_bytes() for file in Path(directory).rglob("*") if file.is_file()}


def host_file(host):
    return unpack(Path(f"deployment/hosts/{host}.pyz").read_bytes())


def manifest(host):
    return Manifest.from_json(host_file(host)["manifest.json"])


def certificate(pem):
    return read_certificates(pem)[0]


def user_certificate(name):
    return certificate(Path(f"deployment/users/{name}/client.pem").read_bytes())


class Members:
    """A stand-in for the running cluster. A member or a proxy reports the file that `apply` has last given it."""

    def __init__(self):
        self.applied, self.clients, self.users, self.calls = {}, [], ["root"], []
        self.is_auth_enabled, self.is_reachable, self.findings = True, True, []
        self.machines, self.passwords = HOSTS, {}
        #: By host, what replaces the notes of a file that has been applied without a problem.
        self.notes = {}

    def reach(self, expected, cas, pair, endpoints):
        self.machines = [*expected.hosts, *expected.proxies]
        return self

    def apply(self, *hosts):
        files = Path("deployment/hosts").iterdir()
        self.applied |= {
            host: host_file(host) for host in hosts or [*HOSTS, *(one.stem for one in files if "p" in one.stem)]
        }

    def connect(self, certificate, is_connected=False):
        encoded = base64.b64encode(certificate.public_bytes(Encoding.DER)).decode()
        self.clients.append({"certificate": encoded, "seen_at": len(self.clients), "is_connected": is_connected})

    def reports(self):
        return {
            host: self._report(self.applied[host]) if host in self.applied else Report(error="down")
            for host in self.machines
        }

    def _report(self, file):
        applied = Manifest.from_json(file["manifest.json"])
        members = [{"name": host, "is_voter": True} for host in self.applied if host in HOSTS]
        diagnosis = {"state": "follower", "release": f"dualmode {applied.release}", "members": members}
        digests = {f"/etc/dualmode/{name}": hashlib.sha256(content).hexdigest() for name, content in file.items()}
        loaded = {"files": digests, "prefix": f"/opt/{applied.program}-python3.13", "clients": self.clients}
        loaded["revoked_serials"] = applied.revoked_serials
        notes = {"built_at": applied.built_at, "backup_settings": applied.backup_settings}
        notes |= {"backup_problem": ""} if applied.has_backup_job else {}
        loaded |= {} if applied.release == "0.13.0" else {"notes": notes | self.notes.get(applied.host, {})}
        if applied.is_proxy:
            return Report({"state": "proxy"}, loaded if "notes" in loaded else {})
        return Report(diagnosis | {"findings": self.findings}, loaded)

    def call(self, method, **fields):
        if not self.is_reachable:
            raise CallError("no member serves it")
        self.calls.append(method)
        if method == "auth/user/add":
            self.users.append(fields["name"])
        if method == "auth/authenticate" and self.passwords.get(fields["name"]) != fields["password"]:
            raise CallError("authentication failed")
        if "password" in fields:
            self.passwords[fields["name"]] = fields["password"]
        return {"enabled": self.is_auth_enabled, "users": self.users}
