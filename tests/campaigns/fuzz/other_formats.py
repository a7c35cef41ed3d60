"""Backups, setup files, start reports, queue keys, responses: only declared errors escape, and results read back."""

from __future__ import annotations

import gzip
import io
import json
import tempfile
import zipfile
from pathlib import Path
from unittest.mock import Mock, patch

from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb as pb
from dualmode.backups.errors import DamagedBackupError, LocationError
from dualmode.backups.format import archives, folded_snapshots, names, segments
from dualmode.backups.format.folded_snapshots import Folded, row_name
from dualmode.backups.format.lineage import read_lineage
from dualmode.backups.format.verification import verify_snapshot
from dualmode.backups.locations.interface import no_progress
from dualmode.backups.restoring.state_survey import StateSurvey
from dualmode.client.core import session
from dualmode.client.recipes.work_keys import at_time, split_time
from dualmode.client.upstream.calls import ChunkedUnaryCall
from dualmode.commands.setup import cluster_file
from dualmode.commands.setup.expected import Expected, Expiry
from dualmode.ctl.commands import get
from dualmode.ctl.diagnosis.proxy_clients import _clients_in
from dualmode.errors import RpcError, StorageError
from dualmode.http.interface import Fields
from dualmode.member.startup.reports import Report
from dualmode.peer.epoch import restored_epoch
from dualmode.peer.member import Member
from dualmode.proxy.streams.identities import revision_in
from dualmode.rpc.grpc import framing
from dualmode.storage import authors
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.leases import LeaseRow, encode_lease
from dualmode.storage.mvcc import keyvalue
from tests.campaigns.fuzz.inputs import REFUSED, chunks, first_byte, outcome, split_messages
from tests.storage.bbolt import trees

_STEM = "20261220T013000Z-r1234"
#: It separates the parts of a snapshot in an input.
_SEPARATOR = b"||"
#: These replace the product's thresholds, so that short inputs reach the code for large responses.
_LARGE_BYTES = 8
_MANY_KEYS = 2
_ZIP_METHODS = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA)


def seeds() -> list[bytes]:
    markers = (
        names.Record(_STEM, _STEM, names.SourceHealth.SOUND, 10, 1234, (names.Sample(9, 0, 255),)),
        names.Ancestry(_STEM, 1, 2, 3, 4, 5),
        names.Tag("claim", _STEM, "ab"),
        names.Merger(_STEM, _STEM),
        names.Supersession(_STEM, _STEM, 1),
        names.SeenRevision(_STEM, 1, 9),
        names.Coverage(_STEM, "ab", 9),
    )
    files = [f"{_STEM}.db.age.gz", f"uploaded-9-bytes-{_STEM}.db", *(one.file_name[:-9] for one in markers)]
    files += [f"{_STEM}_ab_{number}_4-9_1000_0.ff_{'0' * 16}.changes" for number in ("000001", 10**15 + 10**9 + 7)]
    named = authors.encode([authors.Author(0, 2, 77), authors.Author(3, 3, authors.UNATTENDED), authors.Author(4)])
    records = [keyvalue.encode(key, 2, 2, 1, b"v", lease) for key, lease in ((b"a", 0), (b"b", 7), (b"l/7", 7))]
    records += [keyvalue.encode(b"a", 2, 5, 2, b"w", 0), keyvalue.encode_tombstone(b"b"), b""]
    report = Report(members=(Member(1, ("http://a:1",)),), reached={1: 2}, epoch=restored_epoch(1, 2, 3))
    expiries = [Expiry(9.0, 1.0, "s", "r")]
    expected = Expected(1, "p", True, 2379, ["a"], [], [], {}, {}, {"u": 1}, [2], expiries, False, {}, {}, "")
    metric = b'dualmode_certificate_%b{file="client certificate 1F"} 1.5e+09\n'
    inputs = {
        _check_file_name: [name.encode() for name in files],
        _check_authors: [named],
        _check_snapshot: [_SEPARATOR.join([named, encode_lease(LeaseRow(7, 60)), *records])],
        _check_archive: [gzip.compress(b"data", mtime=0), *map(zipped, _ZIP_METHODS)],
        _check_cluster_file: [
            cluster_file.new_text(["a", "b", "::1"], proxies=["p"], backup={"BACKUP_LOCATION": "/b"}),
            b"hosts: &h [a, b, c]\nbackup-hosts: *h\npeer-port: '1'\noptions: {client-transport-security: {a: 1}}",
            b"hosts: [a, b, c]\noptions: {a: !!bool yes, b: !!set {c}, d: !!timestamp 2026-01-01, e: !!int 1}",
        ],
        _check_expected: [expected.to_json()],
        _check_report: [json.dumps(report.to_json()).encode()],
        _check_timer_key: [at_time(b"", 300) + b"ids/a-b"],
        _check_range_response: [
            pb.RangeResponse(kvs=[{"key": b"k", "value": b"v", "lease": -1}] * count, count=count).SerializeToString()
            for count in (_MANY_KEYS, _MANY_KEYS + 1)
        ],
        _check_response_body: [
            bytes((size,)) + framing.frame(bytes(20)) + rest
            for size in (0, 3, 7)
            for rest in (b"", framing.frame(b"a"))
        ],
        _check_proxy_text: [
            metric % b"expiry_timestamp_seconds" + metric % b"lifetime_seconds",
            b"a.eyJyZXZpc2lvbiI6N30.c",
        ],
    }
    return [bytes((_CHECKS.index(target),)) + data for target, examples in inputs.items() for data in examples]


def zipped(method: int) -> bytes:
    """Return a ZIP archive of one small file."""
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        archive.writestr(zipfile.ZipInfo("é.db"), b"data", method)
    return file.getvalue()


def check(data: bytes) -> None:
    variant, content = first_byte(data)
    _CHECKS[variant % len(_CHECKS)](content)


def _check_file_name(data: bytes) -> None:
    text = data.decode(errors="replace")
    for name in (text, names._sealed(text)):  # No mutation would find a marker's checksum.
        if parsed := names.parse_name(name):
            assert parsed.stem == names.stem_of(name) == names.first_stem_in(name)
        if marker := names.parse_marker(name):
            assert marker.file_name == name
    if segment := segments.parse_segment(text) or segments.parse_renamed(text):
        assert segments.parse_segment(segment.path.partition("/")[2]) == segment
        rows = [(row_name(2), keyvalue.encode(b"k", 2, 2, 1, data, 7))]
        contents = segments.Contents(rows, [segments.Mark(1.5, 2)], {7: 60})
        segment, stored = segments.encode(segment, contents, ())
        assert segments.decode(segment, stored, None, "") == contents
        assert outcome(DamagedBackupError, segments.decode, segment, data, None, "") is REFUSED


def _check_authors(data: bytes) -> None:
    found = authors.decode(data)
    again = authors.decode(authors.encode(found))
    ended = authors.decode(authors.ended_at(data, 3, term=3))
    assert not authors.author_of(ended, 4)
    for revision in (1, *(author.after + 1 for author in found[: authors.MAX_AUTHORS])):
        assert authors.author_of(again, revision) in (authors.author_of(found, revision), 0)
    assert len(found) > authors.MAX_AUTHORS or again == found[len(found) - len(again) :]


def _check_snapshot(data: bytes) -> None:
    """Read a well-formed file with arbitrary authors, lease and records. `bbolt_files` mutates the structure."""
    named, lease, *records = (data if _SEPARATOR in data else data + _SEPARATOR).split(_SEPARATOR)
    rows = {row_name(revision, 0, 0 < len(kv) < 4): kv for revision, kv in enumerate(records, 2)}
    content = trees.written({b"key": rows, b"lease": {bytes(8): lease}, b"meta": {authors.META_ITEM: named}}, 512)
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(content)
        if (revision := outcome(StorageError, verify_snapshot, Path(file.name), no_progress, False)) is REFUSED:
            return
        if (lineage := outcome(StorageError, read_lineage, Path(file.name), (), no_progress)) is not REFUSED:
            assert all(map(read_lineage(Path(file.name), lineage.samples, no_progress).has, lineage.samples))
    for renames_leases in (False, True):
        outcome(StorageError, _check_folding, BboltFile(content), revision, renames_leases)


def _check_folding(base: BboltFile, revision: int, renames_leases: bool) -> None:
    survey = StateSurvey([Mock(key=b"b", mod_revision=3, record_bytes=14)])
    rows = list(survey.watch(folded_snapshots.live_rows(base, revision, no_progress)))
    survey.store_bytes(is_compressed=True)
    folded = Folded(base, iter(rows), {}, False, revision + 1, True, renames_leases, revision)
    folded_snapshots.write_database(folded, file := io.BytesIO(), no_progress)
    assert renames_leases or list(BboltFile(file.getvalue()).items(b"key"))[:-1] == rows


def _check_archive(data: bytes) -> None:
    def unpack(content: bytes) -> bytes:
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(content)
            with archives.unpacked(Path(file.name), "", None, no_progress) as path:
                return path.read_bytes()

    if outcome((DamagedBackupError, LocationError), unpack, data) == data:
        assert unpack(gzip.compress(data)) == data


def _check_cluster_file(data: bytes) -> None:
    if (settings := outcome(ValueError, cluster_file.parse, data)) is not REFUSED:
        assert cluster_file.parse(cluster_file.new_text(settings.hosts)).hosts == settings.hosts


def _check_expected(data: bytes) -> None:
    if (expected := outcome(ValueError, Expected.from_json, data)) is not REFUSED:
        assert Expected.from_json(expected.to_json()).to_json() == expected.to_json()


def _check_report(data: bytes) -> None:
    fields = outcome((ValueError, RecursionError), json.loads, data)
    if (report := outcome(ValueError, Report.from_json, fields)) is not REFUSED:
        sent = json.dumps(report.to_json())
        assert json.dumps(Report.from_json(json.loads(sent)).to_json()) == sent


def _check_timer_key(data: bytes) -> None:
    if (found := outcome(ValueError, split_time, b"q/", b"q/" + data)) is not REFUSED:
        assert split_time(b"q/", at_time(b"q/", found[0]) + found[1]) == found


def _check_range_response(data: bytes) -> None:
    if (response := outcome(DecodeError, pb.RangeResponse.FromString, data)) is not REFUSED:
        response.DiscardUnknownFields()  # `get` reads only what a server's protobuf library writes.
        with patch.object(get, "_DECODED_KEYS", _MANY_KEYS):
            printed = b"".join(get.format_response(response.SerializeToString(), value_only=False))
        assert printed == b"".join(b"%b\n%b\n" % (kv.key, kv.value) for kv in response.kvs)


def _check_response_body(data: bytes) -> None:
    """Compare the client's and the proxy's paths for large messages with the `Unframer`."""
    size_bytes, body = first_byte(data)
    expected = outcome(RpcError, split_messages, framing.Unframer(None, session.CLIENT_MESSAGE_BYTES), chunks(body, 0))
    call, relayed = session.CallState(Fields(()), b"", 1, 1, False), ChunkedUnaryCall(Mock(), _LARGE_BYTES)
    with patch.object(session, "_LARGE_MESSAGE_BYTES", _LARGE_BYTES):
        fed = outcome(RpcError, list, map(call.feed, chunks(body, size_bytes)))
    is_complete = fed is not REFUSED and call.unframer is None and call.large is None
    assert (list(call.messages) if is_complete else REFUSED) == expected
    relayed.on_head(200, ())
    for chunk in chunks(body, size_bytes):
        relayed.on_data(chunk, 0)
    if relayed.size_bytes:
        assert framing.prefix(relayed.size_bytes) + relayed.arrived == body


def _check_proxy_text(data: bytes) -> None:
    text = data.decode(errors="replace")
    _clients_in(text, 0)
    revision_in(text)


#: `test_findings.py` refers to these by position.
_CHECKS = (
    _check_file_name,
    _check_authors,
    _check_snapshot,
    _check_archive,
    _check_cluster_file,
    _check_expected,
    _check_report,
    _check_timer_key,
    _check_range_response,
    _check_response_body,
    _check_proxy_text,
)
