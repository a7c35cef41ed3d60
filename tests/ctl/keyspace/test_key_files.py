"""The file format of `export` and `import`."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.ctl.keyspace.key_files import KeyFileError, parse
from tests.ctl.keyspace.exports import INCOMPLETE_OUTPUTS, file_of

DATA = st.binary() | st.text().map(str.encode)
PAIRS = {"Zürich 😀".encode(): b'a "b"\r\n', b"\xff": b"", b"bytes": b"\0"}


def test_text_is_readable_and_each_key_has_a_line() -> None:
    assert file_of(PAIRS).decode().splitlines() == [
        '{"revision": "7", "keys": [',
        r'{"key":"Zürich 😀","value":"a \"b\"\r\n"},',
        '{"key_base64":"/w==","value":""},',
        '{"key":"bytes","value_base64":"AA=="}',
        "]}",
    ]


@pytest.mark.slow
@given(st.dictionaries(DATA.filter(bool), DATA))
def test_any_keys_and_values_are_read_as_they_were_written(pairs: dict[bytes, bytes]) -> None:
    assert parse(file_of(pairs)).pairs == pairs


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_may_be_saved_in_another_layout(encoding: str) -> None:
    text = json.dumps(json.loads(file_of(PAIRS)), indent="\t", sort_keys=True, ensure_ascii=False)
    assert parse(text.replace("\n", "\r\n").encode(encoding)).pairs == PAIRS


def test_etcdctl_omits_empty_values_and_lists() -> None:
    file = parse(b'{"header": {}, "kvs": [{"key": "YQ=="}, {"key": "Yg==", "value": "dg=="}]}')
    assert file == ({b"a": b"", b"b": b"v"}, [], False)
    assert parse(b'{"header": {"revision": 1}}') == ({}, [], False)


@pytest.mark.parametrize("lease", [b"7587869753155676421", b'"7587869753155676421"', b"-1"])
def test_keys_with_a_lease_are_left_out(lease: bytes) -> None:
    file = parse(b'{"kvs": [{"key": "YQ==", "value": "dg==", "lease": %b}, {"key": "Yg==", "lease": 0}]}' % lease)
    assert file == ({b"b": b""}, [b"a"], False)


def test_only_a_file_from_etcdctl_may_lack_its_values() -> None:
    assert parse(INCOMPLETE_OUTPUTS["--keys-only"]) == ({b"a": b"", b"b": b""}, [], True)
    assert parse(file_of({b"a": b""})) == ({b"a": b""}, [], False)


def test_incomplete_output_of_etcdctl_is_refused() -> None:
    with pytest.raises(KeyFileError, match="--limit"):
        parse(INCOMPLETE_OUTPUTS["--limit"])


def test_no_truncated_file_is_accepted() -> None:
    content = file_of(PAIRS).rstrip()
    for size_bytes in range(len(content)):
        with pytest.raises(KeyFileError):
            parse(content[:size_bytes])


@pytest.mark.parametrize(
    ("second_entry", "message"),
    [
        ('{"key": "a" "value": "v"}', "invalid JSON at line 3, column 13"),
        ('{"key": "a", "value": "Zürich"}', "line 3 is not valid UTF-8"),
        ('{"key": "a", "value": "\\ud83d"}', '"value" of entry 2 has half of a surrogate pair'),
        ('{"key": "a", "value": ' + "1" * 5000 + "}", '"value" of entry 2 is not a string'),
        ('{"key": "a"}', '"value" of entry 2 is missing'),
        ('{"key": "a", "value_base64": "dg=?"}', '"value_base64" of entry 2 is not valid base64 .its key is a.'),
        ('{"key": "", "value": "v"}', "the key of entry 2 is empty"),
        ('{"key_base64": "ZmluZQ==", "value": "v"}', "entry 2 repeats the key fine of entry 1"),
        ('{"key": "a", "value": "v", "value": "w"}', "entry 2 repeats the name of a field"),
        ('{"key": "a", "value": "v", "value_base64": ""}', 'entry 2 has both "value" and "value_base64"'),
        ('"a"', "entry 2 is not an object"),
        ('{}], "keys": [', "repeats the name of a top-level field"),
        ('{}], "kvs": [', 'both "keys" and "kvs"'),
        ("[" * 100_000, "nested too deeply"),
    ],
    ids=lambda text: text[:30],
)
def test_a_fault_is_named_with_its_place(second_entry: str, message: str) -> None:
    with pytest.raises(KeyFileError, match=message):
        parse(f'{{"keys": [\n{{"key": "fine", "value": "v"}},\n{second_entry}\n]}}'.encode("cp1252"))


@pytest.mark.parametrize("content", [b"[]", b"{}", b'{"keys": {"a": "b"}}', b'{"header": {}, "deleted": 1}'])
def test_other_json_is_refused(content: bytes) -> None:
    with pytest.raises(KeyFileError, match="no list named"):
        parse(content)
