"""Backups in a real S3 server."""

from __future__ import annotations

import http.server
import random
import threading
import time
from urllib.parse import parse_qs

import pytest

import dualmode
from dualmode.backups.catalogue import publish, tidy
from dualmode.backups.errors import (
    AmbiguousBackupsError,
    DamagedBackupError,
    LocationError,
    NoBackupsError,
    WrongKeyError,
)
from dualmode.backups.format.names import backup_name
from dualmode.backups.locations.addresses import open_location
from dualmode.backups.locations.interface import no_progress
from dualmode.errors import StartError
from tests.backups.commands import run_backup
from tests.backups.listing import fetched, list_backups, newest_backup

pytestmark = pytest.mark.slow


def test_an_encrypted_backup_is_listed_checked_and_restored(s3, member, tmp_path, capsys):
    secret = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'").x25519.Identity.generate()
    key = tmp_path / "key"
    key.write_text(str(secret))
    assert run_backup("take", s3.url, "--encrypt-for", secret.to_public(), "--endpoints", member.url) == 0
    (stored,) = s3.files.glob("2*")
    assert stored.read_bytes().startswith(b"age-encryption.org")
    capsys.readouterr()
    assert run_backup("list", f"{s3.url}/") == 0
    assert stored.name in capsys.readouterr().out
    assert run_backup("check", s3.url) == 0
    assert run_backup("check", s3.url, "--read-all", "--identity", key) == 0
    assert run_backup("restore", f"{s3.url}/{stored.name}", "--identity", key, "--data-dir", tmp_path / "named") == 0
    assert run_backup("restore", s3.url, "--identity", key, "--data-dir", tmp_path / "newest") == 0
    with dualmode.Member(data_dir=tmp_path / "newest") as restored, restored.client() as etcd:
        assert etcd.get("a").text == "1"
    with pytest.raises(WrongKeyError), fetched(newest_backup(open_location(s3.url))):
        pass


def test_a_small_file_is_listed_with_its_size(s3):
    location = open_location(s3.url)
    location.mark(".marker")
    location.write("changes/a", b"abc")
    assert [location.size_of(name) for name in (".marker", "changes/a", "changes/b", "a")] == [0, 3, None, None]


def test_errors_distinguish_no_backups_damage_and_an_unreachable_server(s3, member, tmp_path, capsys):
    """`fetched` downloads and verifies a backup in `scratch`, and deletes the copy when the block ends."""
    location = open_location(s3.url)
    with pytest.raises(NoBackupsError):
        newest_backup(location)
    for _ in range(2):
        assert run_backup("take", s3.url, "--endpoints", member.url) == 0
    newest, older = list_backups(location)
    data = (s3.files / newest.name).read_bytes()
    (s3.files / newest.name).write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
    with pytest.raises(DamagedBackupError, match=str(newest)), fetched(newest, scratch=tmp_path):
        pass
    (listed,) = (backup for backup in list_backups(location) if backup.name == older.name)
    with fetched(listed, scratch=tmp_path) as snapshot:
        assert snapshot.read_bytes() == (s3.files / older.name).read_bytes()
    assert list(tmp_path.iterdir()) == []
    assert run_backup("restore", s3.url, "--data-dir", tmp_path / "restored") == 1
    assert f"The newest intact backup is {older}, " in capsys.readouterr().err
    s3.stop()
    with pytest.raises(LocationError, match="refused the connection; check that it is running"), fetched(older):
        pass


@pytest.mark.parametrize(
    ("url", "variables", "expected"),
    [
        ("s3://backups", {"AWS_SECRET_ACCESS_KEY": "wrong"}, "); check AWS_ACCESS_KEY_ID"),
        ("s3://backups", {"AWS_ACCESS_KEY_ID": "wrong"}, "); check AWS_ACCESS_KEY_ID"),
        ("s3://missing/cluster", {}, "the bucket does not exist (NoSuchBucket"),
        ("s3://backups", {"AWS_ALLOW_HTTP": "false"}, "set AWS_ALLOW_HTTP=true"),
    ],
)
def test_every_command_reports_a_misconfigured_bucket_in_one_line(
    s3, member, monkeypatch, capsys, url, variables, expected
):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    for arguments in (["take", url, "--endpoints", member.url], ["list", url], ["check", url], ["restore", url]):
        assert run_backup(*arguments) == 1
        (line,) = capsys.readouterr().err.splitlines()
        assert url in line
        assert expected in line


@pytest.mark.parametrize(
    ("name", "malformed", "expected"),
    [
        ("AWS_ACCESS_KEY_ID", lambda value: f"{value}\n", "AWS_ACCESS_KEY_ID contains a line break"),
        ("AWS_SECRET_ACCESS_KEY", lambda value: f"{value}\n", "AWS_SECRET_ACCESS_KEY contains a line break"),
        ("AWS_ENDPOINT_URL", lambda value: value.removeprefix("http://"), "AWS_ENDPOINT_URL is not a URL"),
        ("AWS_ENDPOINT_URL", lambda value: f"{value}/<bucket>", "a setting has an invalid character"),
    ],
)
def test_a_malformed_aws_variable_is_reported_in_one_line(s3, monkeypatch, capsys, name, malformed, expected):
    monkeypatch.setenv(name, malformed(s3.environment[name]))
    assert run_backup("list", s3.url) != 0
    (line,) = capsys.readouterr().err.splitlines()
    assert expected in line


def test_a_multipart_upload_round_trips_under_a_prefix_with_special_characters(s3, tmp_path):
    """The 17 MiB file is uploaded in parts of 8 MiB. The callback receives the number of bytes sent so far."""
    data = random.Random(1).randbytes((17 << 20) + 1)
    (tmp_path / "source").write_bytes(data)
    location, name, reports = open_location(f"{s3.url}/a b#c?é"), backup_name(0, 1, False), []
    location.store(tmp_path / "source", name, lambda stage, count: reports.append(count))
    assert [path.name for path in (s3.files / "a b#c?é").iterdir()] == [name]
    assert reports[-1] == len(data)
    with location.local_file(name, tmp_path, no_progress) as path:
        assert path.read_bytes() == data


def test_pruning_reads_every_page_and_deletes_only_backups(s3, member):
    """Of four hourly backups and a new one, the newest three are kept. S3 lists at most 1,000 objects per page."""
    others = [f"1-{number}" for number in range(1100)]  # They sort before the backups and fill the first page.
    others += [f"{backup_name(0, 1, False)}.sha256", f"nested/{backup_name(0, 1, False)}"]
    names = [backup_name(1e9 + 3600 * hour, 1, False) for hour in range(4)]
    (s3.files / "nested").mkdir()
    for name in others + names:
        (s3.files / name).write_bytes(b"x")
    assert run_backup("take", s3.url, "--keep", "3h", "--endpoints", member.url) == 0
    remaining = {str(path.relative_to(s3.files)) for path in s3.files.rglob("*") if path.is_file()}
    new = newest_backup(open_location(s3.url))
    expected = {*others, *names[2:], new.name, f"uploaded-{new.size_bytes}-bytes-{new.name}"}
    assert {name for name in remaining if not name.startswith((".record", ".ancestry", ".claim"))} == expected


def test_an_interrupted_upload_is_hidden_and_removed_a_day_later(s3, tmp_path):
    """An interrupted upload leaves a marker object that records the expected size and hides the backup.

    After a day, `tidy` deletes the backup if its size is wrong, and otherwise confirms it.
    """

    def interrupt(stage, count):
        raise KeyboardInterrupt

    location, now = open_location(s3.url), time.time()
    partial, complete = backup_name(now, 2, False), backup_name(now - 1, 1, False)
    (tmp_path / "source").write_bytes(b"0123456789")
    for name, stored in ((partial, b"01234"), (complete, b"0123456789")):
        with pytest.raises(KeyboardInterrupt):
            publish(location, tmp_path / "source", name, interrupt)
        (s3.files / name).write_bytes(stored)  # What a server may have written before it was killed.
    assert list_backups(location) == []  # A server can report the final size before it has written everything.
    tidy(location, now + 3600)
    assert (s3.files / partial).exists()
    tidy(location, now + 25 * 3600)
    assert [backup.name for backup in list_backups(location)] == [complete]
    assert not list(s3.files.glob(f"*{partial}"))


def test_a_backup_is_listed_although_the_credentials_may_not_delete(s3, tmp_path, monkeypatch):
    """An `uploading-*` marker hides a backup. Another marker confirms it, so nothing needs deleting."""

    def refuse(name):
        raise LocationError("access denied")

    location, name = open_location(s3.url), backup_name(1e9, 1, False)
    (s3.files / f"uploading-99-bytes-{name}").touch()  # left by an interrupted attempt
    (tmp_path / "source").write_bytes(b"0123456789")
    monkeypatch.setattr(location, "delete", refuse)
    publish(location, tmp_path / "source", name, no_progress)
    tidy(location, time.time())
    assert newest_backup(location).name == name
    tidy(open_location(s3.url), time.time())
    assert {path.name for path in s3.files.iterdir()} == {name, f"uploaded-10-bytes-{name}"}


def test_a_confirmed_backup_that_is_truncated_later_is_neither_hidden_nor_removed(s3):
    """Otherwise `check` would pass and `restore` would silently use an older backup."""
    location, name = open_location(s3.url), backup_name(1e9, 1, False)
    for state in ("uploading", "uploaded"):  # left by credentials that may not delete
        (s3.files / f"{state}-10-bytes-{name}").touch()
    (s3.files / name).write_bytes(b"01234")
    assert [backup.name for backup in list_backups(location)] == [name]
    tidy(location, time.time())
    assert [backup.name for backup in list_backups(location)] == [name]


def test_an_interrupted_upload_does_not_hide_a_later_one_with_the_same_name(s3, tmp_path):
    """An `uploading-*` marker, left by an interrupted upload, hides its backup until a later upload succeeds."""
    location, name = open_location(s3.url), backup_name(0, 1, False)
    (s3.files / f"uploading-99-bytes-{name}").touch()
    (tmp_path / "source").write_bytes(b"0123456789")
    publish(location, tmp_path / "source", name, no_progress)
    tidy(location, time.time())
    assert newest_backup(location).size_bytes == 10


def test_a_replica_that_has_only_the_markers_of_release_0_2_0_offers_a_candidate(s3):
    """That release confirmed an upload by deleting its marker, and replication does not copy deletions."""
    location, names = open_location(s3.url), [backup_name(1e9 + hour * 3600, hour, False) for hour in range(2)]
    (s3.files / f"uploading-1-bytes-{names[0]}").touch()
    with pytest.raises(DamagedBackupError, match="shows that one was taken"):
        newest_backup(location)
    for name in names:
        (s3.files / f"uploading-1-bytes-{name}").touch()
        (s3.files / name).write_bytes(b"x")
    with pytest.raises(AmbiguousBackupsError, match=rf"{names[1]} \(its upload is not confirmed\)"):
        newest_backup(location)
    assert newest_backup(location, names[1]).name == names[1]


PAGE = b"<!DOCTYPE html><html><body><h1>We will be back soon</h1></body></html>"
DENIED = b"<Error><Code>AccessDenied</Code></Error>"


@pytest.mark.parametrize(
    ("listing", "status", "body", "error", "message"),
    [
        *((PAGE, status, PAGE, LocationError, "does not come from an object store") for status in (200, 403, 404)),
        (b"<ListBucketResult></ListBucketResult>", 403, DENIED, NoBackupsError, "has no backups"),
    ],
    ids=["page", "forbidden page", "missing page", "credentials that may not read"],
)
def test_only_an_object_store_can_report_an_empty_listing(s3, monkeypatch, listing, status, body, error, message):
    """A listing gets status 200 and `listing`. Other requests get `status` and `body`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            code, data = (200, listing) if "list-type" in self.path else (status, body)
            self.send_response(code)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
            with pytest.raises(error, match=message):
                newest_backup(open_location(s3.url))
        finally:
            server.shutdown()


@pytest.mark.parametrize("status", [400, 404])
def test_a_server_without_bulk_deletion_is_reported_with_the_remedy(s3, monkeypatch, status):
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_error(status)

        def do_DELETE(self):
            self.send_error(404)

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
            with pytest.raises(LocationError, match="set AWS_DISABLE_BULK_DELETE=true"):
                open_location(s3.url).delete("missing")
            monkeypatch.setenv("AWS_DISABLE_BULK_DELETE", "true")
            open_location(s3.url).delete("missing")
        finally:
            server.shutdown()


def test_googles_federated_credentials_are_refused_with_the_remedy(tmp_path, monkeypatch):
    (tmp_path / "credentials.json").write_text('{"type": "external_account"}')
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(tmp_path / "credentials.json"))
    monkeypatch.setenv("GOOGLE_BASE_URL", "http://127.0.0.1:1")
    with pytest.raises(StartError, match="set GOOGLE_APPLICATION_CREDENTIALS to a service account's key file"):
        open_location("gs://bucket")


def test_segments_are_listed_across_pages_and_deleted_together(s3, monkeypatch):
    location, names = open_location(s3.url), [f"{number:04}.changes" for number in range(1010)]
    (s3.files / "changes").mkdir()
    for name in names:
        (s3.files / "changes" / name).write_bytes(b"abc")
    monkeypatch.setattr(location, "delete", None)
    location.delete_all([f"changes/{name}" for name in ("missing", *names[:5])])
    assert sorted(location.names_in("changes")) == names[5:]
    assert [location.size_of(f"changes/{name}") for name in names[4:6]] == [None, 3]


def test_a_segment_is_looked_up_without_listing_earlier_ones(s3, monkeypatch):
    """rclone lists them anyway, so this examines the request."""
    queries = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            queries.append(parse_qs(self.path.partition("?")[2]))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"<ListBucketResult></ListBucketResult>")

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
            assert open_location(s3.url).size_of("changes/5.changes") is None
        finally:
            server.shutdown()
    assert [query["start-after"] for query in queries] == [["cluster/changes/5.change"]]


def test_a_listing_that_fills_exactly_one_page_is_complete(s3):
    names = [f"1-{number}" for number in range(999)]
    (s3.files / "changes").mkdir()
    for name in (*names, *(f"changes/{name}" for name in ("last", *names))):
        (s3.files / name).write_bytes(b"x")
    location = open_location(s3.url)
    assert set(location.sizes()) == {"changes", *names}
    assert sorted(location.names_in("changes")) == sorted(["last", *names])
