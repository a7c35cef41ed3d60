"""A bucket that refuses requests, interrupts downloads, or has objects of other programs."""

from __future__ import annotations

import os
import re
import signal
import threading
import time
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest

pytest.importorskip("obstore", reason="pip install 'dualmode[object-storage]'")

from dualmode.backups.catalogue import read_histories
from dualmode.backups.errors import LocationError
from dualmode.backups.locations import bucket
from dualmode.backups.locations.addresses import open_location
from dualmode.backups.locations.bucket_errors import explain
from dualmode.backups.locations.interface import no_progress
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

        def do_PUT(self):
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


def test_a_machine_without_ca_certificates_is_told_to_install_them(serve, monkeypatch, tmp_path):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    with pytest.raises(StartError, match=r"no CA certificates.*install the package ca-certificates"):
        serve(None)


def listing(names, page_objects, obeys_start):
    """Return the `respond` of a server that truncates its listings without a continuation token."""

    def respond(request):
        query = dict(parse_qsl(urlsplit(request.path).query))
        prefix, after = query["prefix"], query.get("start-after", "") if obeys_start else ""
        found = {f"etcd/{name}" for name in names if f"etcd/{name}".startswith(prefix) and f"etcd/{name}" > after}
        if "delimiter" in query:
            found = {prefix + "".join(key.removeprefix(prefix).partition("/")[:2]) for key in found}
        page = sorted(found)[:page_objects]
        folders = [key for key in page if "delimiter" in query and key[-1] == "/" and key != prefix]
        rest = "<Size>1</Size><LastModified>2027-01-01T00:00:00Z</LastModified>"
        text = f"<IsTruncated>{str(len(found) > page_objects).lower()}</IsTruncated>"
        text += "".join(f"<Contents><Key>{key}</Key>{rest}</Contents>" for key in page if key not in folders)
        text += "".join(f"<CommonPrefixes><Prefix>{key}</Prefix></CommonPrefixes>" for key in folders)
        return 200, f"<ListBucketResult>{text}</ListBucketResult>".encode(), {}

    return respond


@pytest.mark.parametrize("folder", ["", "changes/"])
@pytest.mark.parametrize("first", ["0", "", "0/nested"], ids=["files", "the folder's own object", "a subfolder"])
def test_a_truncated_listing_that_cannot_be_continued_fails(serve, folder, first):
    names = [folder + name for name in (first, *(f"{number:04}" for number in range(1000)))]
    location = serve(listing(names, 1000, obeys_start=False))
    with pytest.raises(LocationError, match=r"truncated the listing.*ListObjectsV2"):
        read_histories(location)


@pytest.mark.parametrize(("page_objects", "obeys_start"), [(1, True), (2, True), (3, True), (1000, False)])
def test_a_listing_is_complete_if_it_is_short_or_can_be_continued(serve, page_objects, obeys_start):
    names = ["a", "b", "changes/1", "changes/2", "changes/3", "changes/4", "d", "other/e"]
    location = serve(listing(names, page_objects, obeys_start))
    assert location.sizes() == {"a": 1, "b": 1, "changes": 0, "d": 1}
    assert location.names_in("changes") == ["1", "2", "3", "4"]


@pytest.mark.slow
def test_a_large_segment_may_take_longer_to_send_than_the_read_timeout(serve, monkeypatch):
    monkeypatch.setitem(bucket._TIMEOUTS, "read_timeout", "50ms")
    received = []

    def respond(request):
        time.sleep(0.3)  # the slow link
        received.append(len(request.rfile.read(int(request.headers["Content-Length"]))))
        return 200, b"", {}

    serve(respond).write("changes/segment", bytes(1 << 20))
    assert received == [1 << 20]


@pytest.mark.parametrize("operation", ["store", "mark", "sizes", "delete", "download"])
def test_a_signal_ends_the_wait_for_a_stalled_request(serve, tmp_path, operation):
    is_handled, was_stalled = threading.Event(), []

    def handle(*_):
        is_handled.set()
        raise SystemExit

    def respond(_):
        if not was_stalled:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            was_stalled.append(not is_handled.wait(20))
        return refusal("AccessDenied", "Too late")

    (file := tmp_path / "file").write_bytes(DATA)
    location, former = serve(respond), signal.signal(signal.SIGUSR1, handle)
    calls = {
        "store": lambda: location.store(file, "name", no_progress),
        "mark": lambda: location.mark("name"),
        "sizes": location.sizes,
        "delete": lambda: location.delete("name"),
        "download": lambda: location.local_file("name", tmp_path, no_progress).__enter__(),
    }
    try:
        with pytest.raises(SystemExit):
            calls[operation]()
    finally:
        signal.signal(signal.SIGUSR1, former)
    assert True not in was_stalled


@pytest.mark.parametrize(
    ("detail", "remedy"),
    [
        ("Request date header too old: 'Tue, 05 Jan 2027 09:00:00 GMT'", "clock"),
        ("Signature not valid in the specified time frame: Start [Mon] - Expiry [Tue] - Current [Wed]", "SAS token"),
        ("The MAC signature found in the HTTP request 'x' is not the same as any computed signature.", "ACCOUNT_KEY"),
    ],
)
def test_azures_own_reason_selects_the_remedy(detail, remedy):
    text = explain(
        "az",
        "<Error><Code>AuthenticationFailed</Code><Message>Server failed to authenticate the request.</Message>"
        f"<AuthenticationErrorDetail>{detail}</AuthenticationErrorDetail></Error>",
    )
    assert detail in text
    assert remedy in text
    assert ("ACCOUNT_KEY" in text) == (remedy == "ACCOUNT_KEY")
