"""Each program announces the certificates that it has loaded, and their failures lead to the page on certificates."""

import json
import re
import ssl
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


@pytest.fixture
def issue(certs, tmp_path):
    """Return a function that issues a user's certificate with some days left, and returns its files."""

    def files(name, days):
        leaf = certs.authority.issue_cert(name, common_name=name, not_after=datetime.now(UTC) + timedelta(days))
        certificates.write_pair(leaf, *(pair := [str(tmp_path / f"{name}{end}.pem") for end in ("", "-key")]))
        return {"cacert": certs.ca, "cert": pair[0], "key": pair[1]}

    return files


def flags_of(url, files):
    return [f"--endpoints={url}", *(f"--{name}={file}" for name, file in files.items())]


def browser(files):
    context = ssl.create_default_context(cafile=files["cacert"])
    context.load_cert_chain(files["cert"], files["key"])
    return httpx.Client(verify=context, trust_env=False, limits=httpx.Limits(keepalive_expiry=None), timeout=60)


def test_an_application_at_a_member(certs, issue):
    metrics, root, alice = f"http://127.0.0.1:{free_port()}", issue("root", 300), issue("alice", 300)
    tls = {"cert_file": certs.cert, "key_file": certs.key, "trusted_ca_file": certs.ca, "client_cert_auth": True}
    with dualmode.Member(**tls, listen_metrics_urls=metrics) as member:
        as_root = flags_of(member.url, root)
        for words in ("user add root --no-password", "user add alice --no-password", "user grant-role root root"):
            assert run("ctl", *words.split(), *as_root).returncode == 0
        assert run("ctl", "auth", "enable", *as_root).returncode == 0
        with browser(issue("billing", 3)) as application, browser(alice) as other:
            assert application.get(f"{member.url}/readyz").status_code == 200
            [found] = findings(*as_root)
            assert re.search("of 'billing' at 127.0.0.1:.*, connected to .* expires in 3.0 days", found["evidence"])
            label = re.search("client certificate [0-9A-F]+", found["evidence"])[0]
            for page in ("/status/diagnosis", "/status/members", "/metrics"):
                text = other.get(member.url + page).text
                assert label in text
                assert "billing" not in text
            wait_for_metric(f"{metrics}/metrics", label)
            for page in ("/status/diagnosis", "/metrics", "/readyz", "/health"):
                response = httpx.get(metrics + page, trust_env=False)
                assert (response.status_code, "billing" in response.text) == (200, False)
        with browser(issue("billing", 300)) as renewed:
            renewed.get(f"{member.url}/readyz")
            assert findings(*as_root) == []
            assert label not in httpx.get(f"{metrics}/metrics", trust_env=False).text


def test_an_application_at_a_proxy(certs, issue):
    url = f"https://127.0.0.1:{free_port()}"
    tls = f"--cert-file={certs.cert}", f"--key-file={certs.key}", f"--trusted-ca-file={certs.ca}"
    with (
        dualmode.Member() as member,
        running("proxy", f"--endpoints={member.url}", f"--listen-client-urls={url}", *tls) as proxy,
        browser(issue("billing", 3)) as application,
    ):
        assert any("serving client traffic" in line for line in proxy.stderr)
        wait_until(lambda: "client certificate" in application.get(f"{url}/proxy/metrics").text, 60, "a sample")
        assert "billing" not in application.get(f"{url}/proxy/metrics").text
        assert any("'billing' at 127.0.0.1" in line for line in proxy.stderr)
        # The member responds at both URLs, and only one of them is listed.
        [found] = findings(*flags_of(f"{member.url},{url}", issue("alice", 300)))
        assert f"connected to the proxy {url}, expires in 3.0 days" in found["evidence"]
