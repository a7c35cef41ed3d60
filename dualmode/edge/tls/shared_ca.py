"""Detect a CA that is trusted for both clients and peers."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----([^-]+)-----END")


def share_a_ca(bundle_file: str, other_bundle_file: str) -> bool:
    """Return whether two CA bundles have a certificate in common. An unreadable file has none."""
    return bool(_certificates(bundle_file) & _certificates(other_bundle_file))


def _certificates(file: str) -> set[bytes]:
    # Comparing the text avoids importing cryptography, which would delay the start.
    try:
        return {b"".join(text.split()) for text in _CERTIFICATE.findall(Path(file).read_bytes())}
    except OSError:
        return set()
