"""Key translation for a namespaced client: a prefix is added to requests and removed from responses."""

from __future__ import annotations

from typing import Any, Final

from dualmode.api.key_range import TO_THE_END, prefix_end

_INTERVALS: Final = frozenset({"RangeRequest", "DeleteRangeRequest", "Compare", "WatchCreateRequest"})
#: Message type -> the fields that hold further messages with keys.
_NESTED: Final = {
    "TxnRequest": ("compare", "success", "failure"),
    "RequestOp": ("request_range", "request_put", "request_delete_range", "request_txn"),
    "RangeResponse": ("kvs",),
    "PutResponse": ("prev_kv",),
    "DeleteRangeResponse": ("prev_kvs",),
    "TxnResponse": ("responses",),
    "ResponseOp": ("response_range", "response_put", "response_delete_range", "response_txn"),
    "WatchResponse": ("events",),
    "Event": ("kv", "prev_kv"),
}


def with_prefix(request: Any, prefix: bytes) -> Any:
    """Return a copy of a request in which every key and range lies under `prefix`."""
    copy = type(request)()
    copy.CopyFrom(request)
    _add(copy, prefix)
    return copy


def _add(message: Any, prefix: bytes) -> None:
    kind = message.DESCRIPTOR.name
    if (kind == "PutRequest" or kind in _INTERVALS) and message.key:  # the server must still refuse an empty key
        message.key = prefix + message.key
    if kind in _INTERVALS and message.range_end:
        message.range_end = prefix_end(prefix) if message.range_end == TO_THE_END else prefix + message.range_end
    for part in _parts(message):
        _add(part, prefix)


def strip_prefix(response: Any, prefix: bytes) -> None:
    """Remove `prefix` from the keys in a response, in place."""
    kind = response.DESCRIPTOR.name
    if kind == "KeyValue":
        response.key = response.key[len(prefix) :]
    elif kind == "LeaseTimeToLiveResponse":
        response.keys[:] = [key[len(prefix) :] for key in response.keys if key.startswith(prefix)]
    for part in _parts(response):
        strip_prefix(part, prefix)


def _parts(message: Any) -> list[Any]:
    parts = []
    for name in _NESTED.get(message.DESCRIPTOR.name, ()):
        value = getattr(message, name)
        if not hasattr(value, "DESCRIPTOR"):
            parts.extend(value)
        elif message.HasField(name):
            parts.append(value)
    return parts
