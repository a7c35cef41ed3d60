"""A real S3 server on loopback: `rclone serve s3`."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.harness.processes import free_port

_ACCESS_KEY, _SECRET_KEY = "test-access-key", "test-secret-key"


class S3Server:
    """A server with the bucket `backups`. The objects below `url` are the files in `files`."""

    url = "s3://backups/cluster"

    def __init__(self, root: Path, host: str = "127.0.0.1") -> None:
        self._host = host
        self._root = root
        self._port = free_port()
        self._process: subprocess.Popen[bytes] | None = None
        self.files = root / "buckets" / "backups" / "cluster"
        self.files.mkdir(parents=True)
        endpoint = f"http://{host}:{self._port}"
        #: With an explicit endpoint and static credentials, obstore contacts no cloud service.
        self.environment = {
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_METADATA_ENDPOINT": endpoint,
            "AWS_ALLOW_HTTP": "true",
            "AWS_ACCESS_KEY_ID": _ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": _SECRET_KEY,
            "NO_PROXY": host,
        }

    def start(self) -> None:
        """Start the server, and wait until it accepts connections."""
        command = ["rclone", "serve", "s3", self._root / "buckets", "--addr", f"{self._host}:{self._port}"]
        # Without the cache, the server sees the files that tests write.
        command += ["--auth-key", f"{_ACCESS_KEY},{_SECRET_KEY}", "--dir-cache-time", "0s", "--config", os.devnull]
        command += ["--etag-hash", ""]
        with open(self._root / "rclone.log", "ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log, env={"PATH": os.environ["PATH"]})
        deadline = time.monotonic() + 60
        while True:
            with socket.socket() as probe:
                if probe.connect_ex((self._host, self._port)) == 0:
                    return
            assert self._process.poll() is None, (self._root / "rclone.log").read_text()
            assert time.monotonic() < deadline, "rclone did not start"
            time.sleep(0.02)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend the server for the duration of the block."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        """Kill the server, if it is running."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()


@pytest.fixture
def s3(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Server]:
    """Run an S3 server, and point this process's environment at it."""
    pytest.importorskip("obstore", reason="pip install 'dualmode[object-storage]'")
    if (
        shutil.which("rclone") is None
        or subprocess.run(["rclone", "serve", "s3", "-h"], capture_output=True).returncode
    ):
        pytest.skip("needs rclone 1.65 or later on the PATH")
    server = S3Server(tmp_path_factory.mktemp("s3"))
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in server.environment.items():
        monkeypatch.setenv(name, value)
    try:
        server.start()
        yield server
    finally:
        server.stop()
