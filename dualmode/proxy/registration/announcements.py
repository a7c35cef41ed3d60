"""The format of proxy registrations, and the MemberList response built from them.

A registration is the key `<prefix>/<address>`, attached to a lease. Its value is the JSON that etcd's client writes for
gRPC naming (`client/v3/naming/endpoints`), with the fields `Op`, `Addr` and `Metadata`. etcd and dualmode proxies
therefore see each other, and gRPC resolvers find both. As in etcd, every key that starts with the prefix counts.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any, Final

from dualmode.api import etcdserverpb, mvccpb
from dualmode.proxy.limits import REGISTRATIONS

#: The maximum size of a registration's value. Larger values are ignored.
PROXY_ANNOUNCEMENT_BYTES: Final = 2 * 1024


def announcement(prefix: bytes, address: str, hostname: str) -> tuple[bytes, bytes]:
    """Return the key and the value that register `address`, which is used exactly as given."""
    metadata = _json({"name": hostname})
    return prefix + b"/" + address.encode(), _json({"Op": 0, "Addr": address, "Metadata": metadata}).encode()


def announced(value: bytes) -> etcdserverpb.Member | None:
    """Parse a registration into a Member with a name and one client URL.

    Returns None for any other value, since every user with write permission for the prefix can store anything there.
    """
    if len(value) > PROXY_ANNOUNCEMENT_BYTES:
        return None
    found = _parsed(value)
    address = found.get("Addr")
    if not isinstance(address, str) or not address:
        return None
    metadata = found.get("Metadata")
    name = _parsed(metadata).get("name") if isinstance(metadata, str) else None
    try:
        return etcdserverpb.Member(name=name if isinstance(name, str) else "", clientURLs=[address])
    except (UnicodeError, ValueError):
        return None  # JSON can encode an unpaired surrogate


def member_list(
    others: Sequence[etcdserverpb.Member], addresses: Sequence[str], hostname: str
) -> etcdserverpb.MemberListResponse:
    """Return the MemberList response: the registered proxies, or only this one if none is known.

    As from etcd's proxy, the response has no header and the members have no IDs.
    """
    own = etcdserverpb.Member(name=hostname, clientURLs=addresses)
    return etcdserverpb.MemberListResponse(members=others or [own])


class Announcements:
    """The proxies registered under a prefix, loaded by a Range and updated by watch events."""

    def __init__(self) -> None:
        self._by_key: dict[bytes, etcdserverpb.Member] = {}

    def fill(self, kvs: Iterable[mvccpb.KeyValue]) -> None:
        """Replace the contents with the key-values under the prefix."""
        self._by_key.clear()
        for kv in kvs:
            self._put(kv)

    def apply(self, events: Iterable[mvccpb.Event]) -> None:
        """Apply watch events."""
        for event in events:
            if event.type == mvccpb.Event.DELETE:
                self._by_key.pop(event.kv.key, None)
            else:
                self._put(event.kv)

    def members(self) -> list[etcdserverpb.Member]:
        """Return the registered proxies in the order of their keys."""
        return [member for _, member in sorted(self._by_key.items())]

    def __len__(self) -> int:
        return len(self._by_key)

    def _put(self, kv: mvccpb.KeyValue) -> None:
        member = announced(kv.value)
        if member is None:
            self._by_key.pop(kv.key, None)
        elif kv.key in self._by_key or len(self._by_key) < REGISTRATIONS:
            self._by_key[kv.key] = member


def _json(value: dict[str, Any]) -> str:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def _parsed(text: bytes | str) -> dict[str, Any]:
    """Parse a JSON object; return an empty one for any other input."""
    try:
        found = json.loads(text)
    except (ValueError, RecursionError):
        return {}
    return found if isinstance(found, dict) else {}
