"""Each program announces the certificates that it has loaded, and their failures lead to the page on certificates."""

import json
import subprocess
import sys
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta

import httpx
import pytest

import dualmode
from dualmode.embed.member import wait_until
from tests.edge import certificates
from tests.harness.processes import free_port

pytestmark = [pytest.mark.slow, pytest.mark.full]

DUALMODE = [sys.executable, "-m", "dualmode"]
EXPIRY = "dualmode_certificate_expiry_timestamp_seconds"


@pytest.fixture(scope="module")
def certs(tmp_path_factory):
    return certificates.make(tmp_path_factory.mktemp("certs"))


@pytest.fixture(scope="module")
def member(certs):
    with dualmode.Member(cert_file=certs.cert, key_file=certs.key, trusted_ca_file=certs.ca) as member:
        yield member


@pytest.fixture
def connecting(member, certs, tmp_path, monkeypatch):
    """Return a function that issues own.pem with some days left, and returns the flags for connecting with it."""
    monkeypatch.chdir(tmp_path)

    def flags(days):
        leaf = certs.authority.issue_cert("client", not_after=datetime.now(UTC) + timedelta(days))
        certificates.write_pair(leaf, "own.pem", "own-key.pem")
        return [f"--endpoints={member.url}", f"--cacert={certs.ca}", "--cert=own.pem", "--key=own-key.pem"]

    return flags


@contextmanager
def running(*words):
    with subprocess.Popen([*DUALMODE, *words], stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def run(*words):
    return subprocess.run([*DUALMODE, *words], capture_output=True, text=True, timeout=120, check=False)


def findings(*flags):
    return json.loads(run("ctl", "diagnose", "-wjson", *flags).stdout)["findings"]


def wait_for_metric(url, file):
    def is_served():
        with suppress(httpx.HTTPError):
            return f'{EXPIRY}{{file="{file}"}}' in httpx.get(url, trust_env=False).text

    wait_until(is_served, 60, f"{url} has the expiry of {file}")


def test_a_backup_job(connecting, certs):
    assert "expires" not in run("backup", "take", "backups", *connecting(300)).stderr
    assert "own.pem expires in 3.0 days" in run("backup", "take", "backups", *connecting(3)).stderr
    url = f"http://127.0.0.1:{free_port()}"
    with running("backup", "take", "backups", "--every=1h", f"--listen-metrics-urls={url}", *connecting(3)) as job:
        for file in ("own.pem", certs.ca):
            wait_for_metric(f"{url}/metrics", file)
        assert "own.pem expires in 3.0 days" in job.stderr.readline()


def test_a_mirror(connecting):
    with dualmode.Member() as target, running("ctl", "make-mirror", target.url, *connecting(3)) as mirror:
        assert "own.pem expires in 3.0 days" in mirror.stderr.readline()


def test_diagnose(connecting):
    assert any("own.pem on this machine expires in 3.0" in found["evidence"] for found in findings(*connecting(3)))


def test_a_proxy_whose_certificate_is_rejected(connecting, certs):
    url = f"http://127.0.0.1:{free_port()}"
    with running("proxy", f"--listen-client-urls={url}", *connecting(-1)):
        wait_for_metric(f"{url}/proxy/metrics", certs.ca)
        # The member's reset can overtake its alert, and that attempt then shows no cause.
        wait_until(lambda: findings(f"--endpoints={url}")[0]["page"].endswith("certificates.md"), 60, "TLS is blamed")


def test_a_waiting_member_with_a_self_signed_certificate(tmp_path):
    client, peer, metrics, *others = (f"127.0.0.1:{free_port()}" for _ in range(5))
    with running(
        "member",
        "--auto-tls",
        "--name=m1",
        f"--data-dir={tmp_path}",
        f"--cluster-hosts={','.join([peer, *others])}",
        "--cluster-size=3",
        "--cluster-allow-insecure-peers",
        *(f"--{kind}-client-urls=https://{client}" for kind in ("listen", "advertise")),
        *(f"--{kind}-peer-urls=http://{peer}" for kind in ("listen", "initial-advertise")),
        f"--listen-metrics-urls=http://{metrics}",
    ):
        wait_for_metric(f"http://{metrics}/metrics", tmp_path / "fixtures/client/cert.pem")
