"""The inputs with which fuzzing found bugs, each run through the harness that found it."""

from __future__ import annotations

import importlib
from zipfile import ZIP_LZMA, ZIP_STORED

import pytest

from dualmode.storage.bbolt.pages import NO_FREELIST, Meta
from tests.campaigns.fuzz.other_formats import zipped
from tests.storage.bbolt.trees import written

FINDINGS = {
    "protobuf_paths": {
        "a key's lease has more than 64 bits": b"\x02\x18v0\xfb\xff\xff\xff\xff\xa2\xef\xff\xff(",
        "a revision has more than 64 bits": b"\x02\n\x01k\x10\x02\x18\xff\xff\xff\xff\xff\xff\xac\xdd\xff\x02 \x01",
        "a lease ID has more than 64 bits": b"\x03\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x05",
        "another header field stands in for the request ID": b"\x01Z\x00\xa2\x06\x04H\x80\x80@\x80\xb5\x18\x05",
        "an entry has its transaction twice": b"\x012\x02\n\x002\x02\n\x00",
        "a v2 path is not UTF-8": b"\x01\x08\x01\x12\x03PUT\x1a\x02/\x92",
        "a v2 cluster version is not UTF-8": b'\x01\x08\x01\x12\x03PUT\x1a\x0a/0/version"\x01\x92',
        "a restore's step ends inside its length": b"\x01Z\x00\x8a\xb5\x18\x80\x80",
        "a restore's step has its request ID outside the header": b"\x01Z\x00\x8a\xb5\x18\x00\x08\x07",
    },
    "small_formats": {
        "a member's state has an infinite number": b'\x00{"applied_index": 1e999}',
        "a count is infinite": b'\x00{"client":"","user":"","key":"","range_end":"","is_behind":0,"count":1e999}',
    },
    "other_formats": {
        "a backup's record ends after its first tag": b"\x02||||\x0a",
        "a backup's record ends inside a number": b"\x02||||\x0a\x01k\x10\x80",
        "a backup's record has no key": b"\x02||||\x10\x09\x18\x02",
        "a name in a ZIP archive is not UTF-8": b"\x03" + zipped(ZIP_STORED).replace("é".encode(), b"\xff\xff"),
        "a name in a ZIP archive is empty": b"\x03" + zipped(ZIP_STORED).replace("é".encode(), b"\0\0"),
        "a ZIP archive has invalid LZMA options": b"\x03" + zipped(ZIP_LZMA).replace(b"\x05\x00]", b"\x05\x00\xff"),
        "cluster.yml tags a word as a boolean": b"\x04a: !!bool b",
        "cluster.yml tags a word as a time": b"\x04a: !!timestamp b",
        "cluster.yml tags a list as a set": b"\x04a: !!set [b]",
        "expected.json is nested too deeply": b"\x05" + b"[" * 100_000,
    },
    "bbolt_files": {
        "the meta page declares no pages": Meta(512, 3, NO_FREELIST, 0, 1).encode(0),
        "a record ends inside its key length": written({b"key": {bytes(8) + b"_" + bytes(8): b"\x0a\xff"}}, 512),
    },
    "json_splitting": {"a byte order mark is split between chunks": b"\x04\xef\xbb\xbf{}"},
    "peer_codec": {"a long chunk header is accepted if it arrives whole": b"\x071;" + b"x" * 260 + b"\r\na\r\n"},
}


@pytest.mark.parametrize(
    ("harness", "data"),
    [pytest.param(harness, data, id=name) for harness, found in FINDINGS.items() for name, data in found.items()],
)
def test_an_input_that_once_exposed_a_bug_passes_its_fuzz_harness(harness: str, data: bytes) -> None:
    importlib.import_module(f"tests.campaigns.fuzz.{harness}").check(data)
