"""The backup commands against SeaweedFS, another S3 server, and Azurite, the emulator of Azure Blob Storage."""

from __future__ import annotations

import base64
import hmac
import json
import os
import shutil
from contextlib import contextmanager, suppress
from email.utils import formatdate

import httpx
import pytest

from dualmode.backups.errors import LocationError, NoBackupsError
from dualmode.backups.locations.addresses import open_location
from tests.backups.commands import run_backup
from tests.backups.listing import list_backups, newest_backup
from tests.harness.processes import free_port, start_program
from tests.harness.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("immediate_pruning")]


@contextmanager
def running(command, log, monkeypatch, variables):
    """Run a server, with `variables` as the only provider settings: they name it and have static credentials."""
    pytest.importorskip("obstore", reason="pip install 'dualmode[object-storage]'")
    if shutil.which(command[0]) is None:
        pytest.skip(f"needs {command[0]} on the PATH; `.ci/run --full` installs it")
    for name in [name for name in os.environ if name.startswith(("AWS_", "AZURE_"))]:
        monkeypatch.delenv(name)
    for name, value in (variables | {"NO_PROXY": "127.0.0.1"}).items():
        monkeypatch.setenv(name, value)
    process = start_program(command, log)

    def attempt(is_ready):
        assert process.poll() is None, log.read_text()[-2000:]
        with suppress(httpx.TransportError, LocationError):
            return is_ready()

    try:
        yield lambda is_ready: eventually(lambda: attempt(is_ready), f"the server is ready; see {log}", 120, 0.2)
    finally:
        process.kill()
        process.wait()


def check_commands(url, member, tmp_path):
    with pytest.raises(NoBackupsError):
        newest_backup(open_location(url))
    for _ in range(3):
        assert run_backup("take", url, "--keep", "1h", "--endpoints", member.url) == 0
    assert len(list_backups(open_location(url))) == 1
    assert run_backup("check", url, "--read-all") == 0
    assert run_backup("restore", url, "--data-dir", tmp_path / "restored") == 0


@pytest.mark.full
def test_seaweedfs(member, tmp_path, monkeypatch):
    identity = {"name": "test", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin"]}
    (tmp_path / "s3.json").write_text(json.dumps({"identities": [identity]}))
    port = free_port()
    command = ["weed", "server", f"-dir={tmp_path}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", f"-s3.port={port}"]
    command += [f"-s3.config={tmp_path}/s3.json", "-master.volumeSizeLimitMB=16", "-master.telemetry=false"]
    filer_port = free_port()
    command += [f"-{name}.port.grpc={free_port()}" for name in ("master", "volume", "filer", "s3")]
    command += [f"-master.port={free_port()}", f"-volume.port={free_port()}", f"-filer.port={filer_port}"]
    command += ["-s3.port.iceberg=0", "-volume.minFreeSpace=1MiB"]
    variables = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}", "AWS_ALLOW_HTTP": "true"}
    variables |= {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
    with running(command, tmp_path / "weed.log", monkeypatch, variables) as wait_until:
        # A file in the filer creates the bucket, and shows that a volume is writable.
        wait_until(lambda: httpx.put(f"http://127.0.0.1:{filer_port}/buckets/backups/x", content=b"x").is_success)
        wait_until(lambda: open_location("s3://backups").sizes())
        check_commands("s3://backups/cluster", member, tmp_path)


@pytest.mark.full
def test_azurite(member, tmp_path, monkeypatch):
    port, key = free_port(), b"test-key"
    endpoint, encoded_key = f"http://127.0.0.1:{port}/account", base64.b64encode(key).decode()
    variables = {"AZURE_STORAGE_ENDPOINT": endpoint, "AZURE_ALLOW_HTTP": "true"}
    variables |= {"AZURE_STORAGE_ACCOUNT_NAME": "account", "AZURE_STORAGE_ACCOUNT_KEY": encoded_key}
    variables |= {"AZURITE_ACCOUNTS": f"account:{encoded_key}"}
    command = ["azurite-blob", "--blobHost=127.0.0.1", f"--blobPort={port}", "--inMemoryPersistence"]

    def create_container():
        headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        signed = "PUT" + "\n" * 12 + "".join(f"{name}:{value}\n" for name, value in headers.items())
        signature = hmac.digest(key, f"{signed}/account/account/backups\nrestype:container".encode(), "sha256")
        headers["Authorization"] = f"SharedKey account:{base64.b64encode(signature).decode()}"
        return httpx.put(f"{endpoint}/backups?restype=container", headers=headers).raise_for_status()

    with running([*command, "--disableTelemetry"], tmp_path / "azurite.log", monkeypatch, variables) as wait_until:
        wait_until(create_container)
        check_commands("az://backups/cluster", member, tmp_path)
