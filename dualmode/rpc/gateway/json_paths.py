"""The path prefixes of the JSON gateway, and which of its paths only read. `api/methods.py` lists the paths."""

from __future__ import annotations

from typing import Final

from dualmode.api.methods import ROWS, Effect
from dualmode.edge.mux import plain

#: The prefix of all paths, and its older equivalents from etcd 3.3 and 3.4.
PREFIX: Final = "/v3"
ALIASES: Final = ("/v3beta", "/v3alpha")
#: Every gateway path starts with one of these.
GATEWAY_PREFIXES: Final = tuple(f"{prefix}/".encode() for prefix in (PREFIX, *ALIASES))
#: The paths that only read, without their prefix, such as "/kv/range".
READING_PLACES: Final = frozenset(
    path.removeprefix(PREFIX).encode() for row in ROWS if row.effect is not Effect.WRITES for path in row.json_paths
)


def with_aliases(path: str) -> tuple[str, ...]:
    """Return a /v3 path together with its equivalents under the older prefixes."""
    return (path, *(alias + path.removeprefix(PREFIX) for alias in ALIASES))


def is_reading_post(path: bytes) -> bool:
    """Return whether a POST to `path` only reads. The path is normalized as the mux does it."""
    path = plain(path)
    for prefix in GATEWAY_PREFIXES:
        if path.startswith(prefix):
            return path[len(prefix) - 1 :] in READING_PLACES
    return False
