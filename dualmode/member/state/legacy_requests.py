"""Translation of the v2 store requests that etcd 3.4 and 3.5 still write to the log.

A member publishes its name and client URLs by putting `/0/members/<id>/attributes`, and the leader puts `/0/version`.
These correspond to `ClusterMemberAttrSetRequest` and `ClusterVersionSetRequest`. All other v2 requests have no effect.

A v2 `etcdserverpb.Request` always starts with its ID, followed by the method as field 2. No v3 request has such a field
2, so the first bytes distinguish them.
"""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any, Final

from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb, membershippb
from dualmode.member.state import wire_fields
from dualmode.runtime.varints import read_varint

#: The tags of a v2 request's first two fields.
_ID_TAG: Final = b"\x08"
_METHOD_TAG: Final = 0x12

_METHODS: Final = (b"PUT", b"POST", b"DELETE", b"QGET", b"GET", b"SYNC")
_MEMBERS: Final = "/0/members/"
_ATTRIBUTES: Final = "/attributes"
_VERSION: Final = "/0/version"


def is_legacy(data: bytes) -> bool:
    """Return whether an entry's data is a v2 request."""
    if data[:1] != _ID_TAG:
        return False
    try:
        _, position = read_varint(data, 1)
        if data[position] != _METHOD_TAG:
            return False
        length, position = read_varint(data, position + 1)
    except IndexError:
        return False
    method = data[position : position + length]
    return len(method) == length and method in _METHODS


def translate(data: bytes) -> tuple[Any | None, int]:
    """Return the equivalent v3 message, or None if the request has no effect, and the request ID.

    Raises `DecodeError` if the data is malformed.
    """
    request: Any
    try:
        request = etcdserverpb.Request.FromString(data)
    except DecodeError as error:
        if not isinstance(error.__cause__, UnicodeDecodeError):
            raise
        request = _with_raw_strings(data)
    return _meaning(request), request.ID


def _with_raw_strings(data: bytes) -> Any:
    """Return what the C extension reads from a request with invalid UTF-8, which pure-Python protobuf rejects."""
    contents = {number: content for number, _, content in wire_fields.read(data)}
    request = SimpleNamespace(ID=read_varint(data, 1)[0])
    for name, number in (("Method", 2), ("Path", 3), ("Val", 4)):
        content = contents.get(number, b"")
        try:
            setattr(request, name, content.decode())
        except UnicodeDecodeError:
            setattr(request, name, content)
    return request


def _meaning(request: Any) -> Any | None:
    # Despite its annotations, the library returns `bytes` for a proto2 string that is not valid UTF-8.
    if request.Method != "PUT" or isinstance(request.Path, bytes):
        return None
    if request.Path == _VERSION:
        if isinstance(request.Val, bytes):
            raise DecodeError("malformed cluster version in a v2 request")
        return membershippb.ClusterVersionSetRequest(ver=request.Val)
    if not (request.Path.startswith(_MEMBERS) and request.Path.endswith(_ATTRIBUTES)):
        return None
    try:
        member_id = int(request.Path.removeprefix(_MEMBERS).removesuffix(_ATTRIBUTES), 16)
        fields = json.loads(request.Val)
        attributes = membershippb.Attributes(name=fields.get("name", ""), client_urls=fields.get("clientURLs") or ())
        return membershippb.ClusterMemberAttrSetRequest(member_ID=member_id, member_attributes=attributes)
    except (ValueError, TypeError, AttributeError, RecursionError):
        raise DecodeError(f"malformed member attributes in a v2 request: {request.Path}") from None
