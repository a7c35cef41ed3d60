"""Grade the notices about options that have no effect. The diagnosis warns only of those that weaken safety."""

from __future__ import annotations

from typing import Final

#: An option with one of these words in its name controls who has access, or which data and cluster a member serves.
_SAFETY_WORDS: Final = frozenset({
    "audit", "auth", "bcrypt", "cacert", "cert", "cipher", "cors", "file", "gateway", "key", "listen", "namespace",
    "page", "password", "revocation", "tls", "user", "whitelist",
    "cluster", "corrupt", "dir", "discovery", "gates", "hash", "member", "name", "peer", "restore",
})  # fmt: skip


class HarmlessNotice(str):
    """The text about an ineffective option that the diagnosis shows only as a note."""


def graded(notice: str, name: str) -> str:
    """Return `notice`, as a `HarmlessNotice` unless safety depends on the option or variable `name`."""
    words = name.lower().replace("_", "-").split("-")
    return HarmlessNotice(notice) if _SAFETY_WORDS.isdisjoint(words) else notice
