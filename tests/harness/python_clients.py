"""Run the aetcd and etcd3 clients against a member: `python -m tests.harness.python_clients`.

Each client gets its own virtual environment with its own generated messages and grpcio, as a user would have it. Their
dependencies also conflict with the project's: etcd3 needs a protobuf release from before 2022.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import venv
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dualmode.api import authpb
from tests.harness.grpc_client import connect
from tests.harness.server_under_test import start_server_under_test
from tests.harness.servers import Server, make_certificates

_SCRIPTS: Final = Path(__file__).parent / "client_scripts"
INSTALL_TIMEOUT_SECONDS: Final = 240
SCRIPT_TIMEOUT_SECONDS: Final = 60


class CannotInstallError(Exception):
    """pip could not install a client. The message is pip's."""


@dataclass(frozen=True, slots=True)
class PythonClient:
    """A third-party client.

    `packages` are the arguments of `pip install`; `script` takes the server's host and port.
    """

    name: str
    packages: tuple[str, ...]
    logs_in_over_tls: bool = False

    @property
    def script(self) -> Path:
        return _SCRIPTS / f"with_{self.name}.py"


CLIENTS: Final = (
    PythonClient("aetcd", ("aetcd==1.0.0",)),
    # Its generated messages need protobuf 3, and its locks need tenacity 6. It can authenticate only over TLS, because
    # grpcio sends call credentials on no other channel.
    PythonClient("etcd3", ("etcd3==0.12.0", "protobuf<3.21", "tenacity<7"), logs_in_over_tls=True),
)


def make_environment(client: PythonClient, directory: Path) -> Path:
    """Create a virtual environment with `client` and return its interpreter. Raises `CannotInstallError`."""
    venv.create(directory, with_pip=False)  # installing with this interpreter's pip is faster
    python = directory / "bin" / "python"
    pip = [sys.executable, "-m", "pip", "--python", python, "--disable-pip-version-check"]
    command = [*pip, "install", "--quiet", *client.packages]
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired as error:
        raise CannotInstallError(f"pip took more than {error.timeout} s") from None
    if result.returncode:
        raise CannotInstallError(result.stderr.strip())
    return python


def run_script(client: PythonClient, python: Path, server: Server, *user: str) -> subprocess.CompletedProcess[str]:
    """Run the client's script, which exits with status 0 if all its checks pass.

    It exercises keys, watches, leases, transactions, locks and status, or the permissions of `user` if one is given.
    """
    host, _, port = server.target.rpartition(":")
    command = [python, client.script, host, port, *user]
    return subprocess.run(command, capture_output=True, text=True, timeout=SCRIPT_TIMEOUT_SECONDS)


def add_user(server: Server) -> tuple[str, str]:
    """Enable authentication, add a user with access to the prefix `own/`, and return its name and password."""
    with connect(server) as client:
        own = authpb.Permission(permType=authpb.Permission.READWRITE, key=b"own/", range_end=b"own0")
        for name in ("root", "alice"):
            client.UserAdd(name=name, password="secret")
        client.UserGrantRole(user="root", role="root")
        client.RoleAdd(name="owner")
        client.RoleGrantPermission(name="owner", perm=own)
        client.UserGrantRole(user="alice", role="owner")
        client.AuthEnable()
    return "alice", "secret"


def run_with_and_without_authentication(
    client: PythonClient, python: Path, directory: Path
) -> list[subprocess.CompletedProcess[str]]:
    """Run the client's script without and with authentication, each time on a new member."""
    directory.mkdir(exist_ok=True)
    with start_server_under_test(directory, name="open") as server:
        result = run_script(client, python, server)
    tls = make_certificates(directory / "certificates") if client.logs_in_over_tls else None
    with start_server_under_test(directory, tls, flags=("--bcrypt-cost=4",), name="closed") as server:
        files = () if tls is None else (str(tls.authority), str(tls.client_certificate), str(tls.client_key))
        return [result, run_script(client, python, server, *add_user(server), *files)]


def main() -> int:
    code = 0
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        for client in CLIENTS:
            print(f"== {client.name}: pip install {' '.join(client.packages)}", flush=True)
            try:
                python = make_environment(client, directory / client.name)
            except CannotInstallError as error:
                print(f"cannot be installed here: {error}")
                code = 1
                continue
            for result in run_with_and_without_authentication(client, python, directory / f"{client.name}-servers"):
                print(result.stdout + result.stderr)
                code = code or result.returncode
    return code


if __name__ == "__main__":
    sys.exit(main())
