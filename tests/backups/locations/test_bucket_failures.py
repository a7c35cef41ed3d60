"""A bucket that refuses requests, interrupts downloads, or has objects of other programs."""

from __future__ import annotations

import os
import re
import threading
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

pytest.importorskip("obstore", reason="pip install 'dualmode[object-storage]'")

from dualmode.backups.errors import LocationError
from dualmode.backups.locations import bucket
from dualmode.backups.locations.addresses import open_location
from dualmode.errors import StartError

URL = "s3://kms/etcd"
DATA = bytes(range(250)) * 4


@pytest.fixture
def serve(monkeypatch):
    """Provide a function that takes `respond(request) -> (status, body, headers)`, and returns that bucket."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            status, body, headers = server.respond(self)
            self.send_response_only(status)
            for name, value in {"Content-Length": len(body), "ETag": '"1"', **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def do_POST(self):
            self.do_GET()

    def start(respond):
        server.respond = respond
        return open_location(URL)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        endpoint = f"http://127.0.0.1:{server.server_port}"
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        settings = {"ENDPOINT_URL": endpoint, "METADATA_ENDPOINT": endpoint, "ALLOW_HTTP": "true"}
        for name, value in {**settings, "ACCESS_KEY_ID": "a", "SECRET_ACCESS_KEY": "b"}.items():
            monkeypatch.setenv(f"AWS_{name}", value)
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        monkeypatch.setitem(bucket._RETRIES, "retry_timeout", timedelta(0))  # as after a minute of downloading
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield start
        server.shutdown()


def refusal(code, message, status=403):
    return status, f"<Error><Code>{code}</Code>\n<Message>{message}</Message></Error>".encode(), {}


@pytest.mark.parametrize(
    ("status", "code", "message", "remedy"),
    [
        (403, "InvalidObjectState", "Wrong storage class", "archived"),
        (409, "BlobArchived", "Not permitted", "archived"),
        (403, "AccessDenied", "Not authorized to perform kms:Decrypt", "kms:GenerateDataKey"),
        (403, "AccessDenied", "Access Denied", "policies"),
        (400, "KMS.DisabledException", "The key is disabled", ""),
        (403, "AccountProblem", "Contact support", ""),
    ],
)
def test_a_refusal_has_the_providers_reason_and_only_a_remedy_that_fits(serve, status, code, message, remedy):
    with pytest.raises(LocationError) as raised:
        serve(lambda _: refusal(code, message, status)).read("file")
    reason, _, advice = str(raised.value).partition("; ")
    assert f"{code}: {message}" in reason
    assert remedy in str(raised.value)
    assert bool(advice) == bool(remedy)


@pytest.mark.parametrize("key", ["etcd//snapshot.db", "etcd/../a"])
def test_an_object_that_cannot_be_listed_is_named(serve, key):
    entry = f"<Key>{key}</Key><Size>1</Size><LastModified>2027-01-01T00:00:00Z</LastModified>"
    with pytest.raises(LocationError, match=f'"{key}".*rename or delete'):
        serve(
            lambda _: (200, f"<ListBucketResult><Contents>{entry}</Contents></ListBucketResult>".encode(), {})
        ).sizes()


@pytest.mark.parametrize("case", ["progress", "no progress", "replaced"])
def test_a_download_is_resumed_while_bytes_of_the_same_object_arrive(serve, case):
    def respond(request):
        if "Range" not in request.headers:
            return 200, DATA[:100], {"Content-Length": len(DATA)}
        first = int(re.search("[0-9]+", request.headers["Range"])[0])
        headers = {"Content-Length": len(DATA) - first, "Content-Range": f"bytes {first}-999/1000"}
        headers["ETag"] = '"2"' if case == "replaced" else '"1"'
        return 206, b"" if case == "no progress" else DATA[first : first + 100], headers

    if case == "progress":
        assert serve(respond).read("file") == DATA
    else:
        with pytest.raises(LocationError, match="cannot download"):
            serve(respond).read("file")


def test_the_dry_run_finds_that_the_credentials_may_not_upload(serve, site):
    empty = 200, b"<ListBucketResult></ListBucketResult>", {}
    serve(lambda request: empty if "list-type" in request.path else refusal("AccessDenied", "Read only"))
    assert "cannot upload" in site.run("prepare", "--from", site.take(), "--dry-run", source=URL, status=1)


def test_a_machine_without_ca_certificates_is_told_to_install_them(serve, monkeypatch, tmp_path):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    with pytest.raises(StartError, match=r"no CA certificates.*install the package ca-certificates"):
        serve(None)
