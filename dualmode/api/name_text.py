"""The text of a user or role name, which etcd up to 3.6 does not require to be UTF-8."""

from __future__ import annotations

from typing import Final

#: Maps the surrogate that `surrogateescape` produces for an invalid byte to its private-use character.
STAND_INS: Final = {0xDC00 + byte: 0x10FF00 + byte for byte in range(0x80, 0x100)}


def name_text(name: bytes) -> str:
    """Decode `name`, with a private-use character for each invalid byte: 0xfc becomes U+10FFFC."""
    return name.decode("utf-8", "surrogateescape").translate(STAND_INS)
