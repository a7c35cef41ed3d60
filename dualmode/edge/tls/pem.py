"""Split a PEM file into certificates as OpenSSL does. There is no I/O here.

OpenSSL reads line by line, and silently skips a block whose BEGIN line has any other text, such as an indentation.
"""

from __future__ import annotations

import binascii
import re
from codecs import BOM_UTF8
from contextlib import suppress
from typing import Final, NamedTuple

_BEGIN: Final = re.compile(rb"-----BEGIN (.*)-----")
_CERTIFICATES: Final = (b"CERTIFICATE", b"X509 CERTIFICATE", b"TRUSTED CERTIFICATE")
_RESEMBLES_BEGIN: Final = re.compile(rb"BEGIN\s+(?:TRUSTED |X509 )?CERTIFICATE(?! REQUEST)", re.IGNORECASE)


class PemFile(NamedTuple):
    """The certificates that OpenSSL finds in a file, in DER form, and the first lines of those that it skips."""

    certificates: list[bytes]
    skipped_lines: list[int]


def split(pem: bytes) -> PemFile:
    """Return the certificates of a file. If one is damaged, OpenSSL refuses the whole file, which is not shown here."""
    found = PemFile([], [])
    label: bytes | None = None
    body: list[bytes] = []
    may_have_mark = True  # OpenSSL removes a byte order mark only from the first line of each search.
    for number, line in enumerate(pem.split(b"\n"), 1):
        text = (line.removeprefix(BOM_UTF8) if may_have_mark else line).rstrip()
        may_have_mark = False
        if label is None and (begin := _BEGIN.fullmatch(text)) and b"-" not in begin[1]:
            label, body = begin[1], []
        elif label is not None and text == b"-----END " + label + b"-----":
            if label in _CERTIFICATES:
                with suppress(binascii.Error):
                    found.certificates.append(_without_trust_settings(binascii.a2b_base64(b"".join(body))))
            label, may_have_mark = None, True
        else:
            body.append(text)
            found.skipped_lines.extend(number for _ in _RESEMBLES_BEGIN.finditer(text))
    return found


def _without_trust_settings(der: bytes) -> bytes:
    """Return the first DER value. In a TRUSTED CERTIFICATE, a second one follows."""
    length_bytes = int.from_bytes(der[1:2]) & 0x7F
    return der[: 2 + length_bytes + int.from_bytes(der[2 : 2 + length_bytes])]


def describe_skipped(file: str, pem: bytes) -> list[str]:
    """Return a message for each line on which OpenSSL skips a certificate."""
    return [
        f"OpenSSL skips the certificate in line {number} of {file}; to use it, put `-----BEGIN CERTIFICATE-----` on a "
        "line of its own, without indentation or a byte order mark"
        for number in dict.fromkeys(split(pem).skipped_lines)
    ]
