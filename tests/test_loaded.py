"""What a real proxy reports to `dualmode setup`. A member builds the same report."""

import hashlib
import json
import subprocess
from pathlib import Path

import pytest

from dualmode.backups.recording.status import JobStatus
from dualmode.backups.recording.status_server import publishing
from dualmode.commands.certs import command as certs
from dualmode.commands.setup.host.members import Port
from dualmode.embed.member import wait_until
from dualmode.urls import parse_url
from tests.harness.processes import free_port
from tests.harness.servers import DUALMODE

pytestmark = pytest.mark.slow
HOST, PATH = "127.0.0.1", "/proxy/loaded"


def test_only_root_reads_the_files_in_use_and_the_state_of_the_backup_job(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    certs.main(["create", "--dir=.", "--client-cn=root,anna"])
    number, job_url = free_port(), f"http://{HOST}:{free_port()}"
    Path("passwords").write_text("anna:secret\n")
    Path("proxy.yml").write_text(
        f"listen-client-urls: https://{HOST}:{number}\nendpoints: {HOST}:{free_port()}\nuser-credentials: passwords\n"
        "client-transport-security: {cert-file: server.pem, key-file: server-key.pem, trusted-ca-file: ca.pem}"
    )
    root, anna = (Port(number, "ca.pem", f"client-{one}.pem", f"client-{one}-key.pem") for one in ("root", "anna"))

    def job_problem():
        return root.request(HOST, PATH).json()["notes"]["backup_problem"]

    with subprocess.Popen([*DUALMODE, "proxy", "--config-file=proxy.yml"]) as process:
        try:
            wait_until(lambda: root.request(HOST, PATH).is_ok, 60, "the proxy serves")
            assert anna.request(HOST, PATH).status == 403
            report = root.request(HOST, PATH).json()
            for name in ("proxy.yml", "passwords", "ca.pem", "server.pem"):
                assert report["files"][name] == hashlib.sha256(Path(name).read_bytes()).hexdigest()
            assert (len(report["clients"]), report["notes"]) == (2, {})

            Path("notes.json").write_text(json.dumps({"backup_url": job_url}))
            assert "does not respond" in job_problem()
            with publishing(job := JobStatus(3600, print), [parse_url(job_url)]):
                assert job_problem() == "the first backup has not been stored yet"
                job.note_run(None, "")
                assert job_problem() == ""
        finally:
            process.kill()
