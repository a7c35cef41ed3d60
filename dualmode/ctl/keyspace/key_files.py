"""The file format of `export` and `import`, which the status page shares in `status/browser/folders/files.js`.

    {"revision": "7", "keys": [
    {"key":"a/bytes","value_base64":"AP8="},
    {"key":"a/text","value":"red"}
    ]}

The output of `etcdctl get -w json` can be read too. It has the list "kvs", all in base64, and omits whatever is empty.
"""

from __future__ import annotations

import json
from base64 import b64decode
from binascii import b2a_base64
from json.encoder import encode_basestring
from typing import Any, Final, NamedTuple

from dualmode.ctl.output.report import key_text
from dualmode.errors import DualmodeError

#: An import holds the whole file in memory, several times over while it is parsed.
MAX_FILE_BYTES: Final = 1 << 30

SEPARATOR: Final = b",\n"
#: Only a complete file has this, so any other is invalid JSON.
FOOTER: Final = b"\n]}\n"

#: The bytes that stand for themselves in a JSON string, and the control characters that make data binary.
_PLAIN: Final = bytes(range(0x20, 0x7F)).translate(None, b'"\\')
_BINARY: Final = bytes((*range(0x09), *range(0x0E, 0x20)))


class KeyFileError(DualmodeError):
    """A fault in a file of keys. The message names its place."""


def header(revision: int) -> bytes:
    """Return the first line of an export."""
    return b'{"revision": "%d", "keys": [\n' % revision


def entry(key: bytes, value: bytes) -> bytes:
    """Return the line of one key, without a separator."""
    return b'{"key%b,"value%b}' % (_field(key), _field(value))


def _field(data: bytes) -> bytes:
    """Return what follows the word "key" or "value": the data as text if it is printable UTF-8, or else in base64."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        pass
    else:
        special = data.translate(None, _PLAIN)
        if not special:
            return b'":"%b"' % data
        if special.translate(None, _BINARY) == special:
            return b'":' + encode_basestring(text).encode()
    return b'_base64":"%b"' % b2a_base64(data, newline=False)


class _Ambiguous(dict[str, Any]):
    """A JSON object that repeats a name, as after a bad merge. A parser would silently keep the last value."""


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    return fields if len(fields) == len(pairs) else _Ambiguous(fields)


class KeyFile(NamedTuple):
    """The contents of a file."""

    #: The keys without a lease, and their values.
    pairs: dict[bytes, bytes]
    leased_keys: list[bytes]
    #: Whether it is etcdctl's and has only empty values, so that it cannot be told from the output of --keys-only.
    may_lack_values: bool


def parse(content: bytes | bytearray) -> KeyFile:
    """Return the contents of a file. Raises KeyFileError."""
    entries, is_base64 = _entries(content)
    pairs: dict[bytes, bytes] = {}
    leased_keys = []
    for index, fields in enumerate(entries):
        entries[index] = None  # frees the text
        place = f"entry {index + 1}"
        if not isinstance(fields, dict):
            raise KeyFileError(f"{place} is not an object")
        if isinstance(fields, _Ambiguous):
            raise KeyFileError(f"{place} repeats the name of a field")
        key = _bytes_of(fields, "key", is_base64, place)
        if not key:
            raise KeyFileError(f"the key of {place} is empty")
        if key in pairs:
            raise KeyFileError(f"{place} repeats the key {key_text(key)} of entry {list(pairs).index(key) + 1}")
        try:
            pairs[key] = _bytes_of(fields, "value", is_base64, place)
        except KeyFileError as error:
            raise KeyFileError(f"{error} (its key is {key_text(key)})") from None
        if fields.get("lease") not in (None, 0, "0"):
            leased_keys.append(key)
    may_lack_values = is_base64 and not any(pairs.values())
    for key in leased_keys:
        del pairs[key]
    return KeyFile(pairs, leased_keys, may_lack_values and bool(pairs))


def _entries(content: bytes | bytearray) -> tuple[list[Any], bool]:
    """Return the file's list of entries, and whether it is etcdctl's."""
    try:
        file = json.loads(content, object_pairs_hook=_object, parse_int=float)  # `int` refuses very long numbers
    except json.JSONDecodeError as error:
        raise KeyFileError(f"invalid JSON at line {error.lineno}, column {error.colno}: {error.msg}") from None
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise KeyFileError(f"line {line} is not valid {error.encoding.upper()}; save the file as UTF-8") from None
    except RecursionError:
        raise KeyFileError("its JSON is nested too deeply") from None
    fields = file if isinstance(file, dict) else {}
    if isinstance(fields, _Ambiguous) or {"keys", "kvs"} <= fields.keys():
        raise KeyFileError('it repeats the name of a top-level field, or has both "keys" and "kvs"')
    entries = fields.get("keys", fields.get("kvs", [] if fields.keys() == {"header"} else None))
    if not isinstance(entries, list):
        raise KeyFileError('it has no list named "keys" or "kvs"')
    if "kvs" in fields and fields.get("more"):
        cause = "it has only some of the keys, because of `etcdctl get --limit`"
        raise KeyFileError(f"{cause}; create the file with `dualmode ctl export`")
    return entries, "keys" not in fields


def _bytes_of(fields: dict[str, Any], name: str, is_base64: bool, place: str) -> bytes:
    if (binary_name := f"{name}_base64") in fields:
        if name in fields:
            raise KeyFileError(f'{place} has both "{name}" and "{binary_name}"')
        name, is_base64 = binary_name, True
    text = fields.get(name, "" if is_base64 else None)
    if not isinstance(text, str):
        raise KeyFileError(f'"{name}" of {place} is {"not a string" if name in fields else "missing"}')
    try:
        return b64decode(text, validate=True) if is_base64 else text.encode()
    except ValueError:
        fault = "is not valid base64" if is_base64 else "has half of a surrogate pair, which is not valid text"
        raise KeyFileError(f'"{name}" of {place} {fault}') from None
