"""The JSON form of the Raft configuration that etcd stores in its bucket `meta`."""

from __future__ import annotations

import json
from typing import Final

from dualmode.errors import StorageError
from dualmode.raft import ConfState

_LISTS: Final = ("voters", "learners", "voters_outgoing", "learners_next")


def encode_conf_state(conf_state: ConfState) -> bytes:
    """Encode `conf_state` as JSON, omitting empty lists as etcd does."""
    fields: dict[str, object] = {name: list(getattr(conf_state, name)) for name in _LISTS if getattr(conf_state, name)}
    return json.dumps(fields | {"auto_leave": conf_state.auto_leave}, separators=(",", ":")).encode()


def decode_conf_state(text: bytes) -> ConfState:
    """Decode etcd's JSON form of a Raft configuration. Raises `StorageError` if it is invalid."""
    try:
        fields = json.loads(text)
        lists = {name: tuple(int(member_id) for member_id in fields.get(name) or ()) for name in _LISTS}
        return ConfState(**lists, auto_leave=bool(fields.get("auto_leave", False)))
    except (ValueError, TypeError, AttributeError, RecursionError):
        raise StorageError(f"bucket meta: invalid confState: {text[:100]!r}") from None
