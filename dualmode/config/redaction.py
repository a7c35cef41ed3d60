"""Keep secrets out of the errors about a command line or a call's arguments, which end up in logs and bug reports.

A misplaced argument belongs to no option that could declare it secret, so these functions judge by its text.
"""

from __future__ import annotations

import binascii
import re
from typing import Final

HIDDEN: Final = "(hidden)"
#: The name of a flag or a variable that holds a secret, after any kind of dash. A user can be NAME:PASSWORD.
_SECRET_NAME: Final = r"(?i:\W*[\w-]*(?:password|secret[\w-]*|user|(?:jwt|session)[-_]token|account_key))"  # noqa: S105
#: An age key; a PEM key; and its three alignments in base64, as in a kubeconfig.
_PRIVATE_KEY: Final = r"AGE-SECRET-KEY-1|PRIVATE KEY-----|UFJJVkFURSBLRVkt|UklWQVRFIEtFWS0t|SVZBVEUgS0VZLS0t"
#: The start of a key in DER: a sequence that begins with the version 0 or 1, or with the algorithm that encrypts it.
_DER_KEY: Final = rb"(?s)\x30(?:\x81|\x82.)?.(?:\x02\x01[\x00\x01][\x02\x04\x30]|\x30..?\x06.\x2a\x86\x48\x86\xf7)"


def has_private_key(text: str) -> bool:
    """Return whether `text` contains a private key in one of the usual encodings."""
    if (body := re.match(r"[A-Za-z0-9+/]{64}", text)) and re.match(_DER_KEY, binascii.a2b_base64(body[0])):
        return True  # a PEM key without its first line
    return re.search(_PRIVATE_KEY, text) is not None


def is_secret_flag(word: str) -> bool:
    """Return whether `word` is a flag such as `--password`, without its value. Its dashes may be wrong."""
    return not word[:1].isalnum() and re.fullmatch(_SECRET_NAME, word) is not None


def redacted(argument: str) -> str:
    """Return `argument` without any private key, value of a secret flag or variable, or credentials of a URL.

    `--user=root:abc` becomes `--user=(hidden)`, and `https://root:abc@m1:2379` becomes `https://(hidden)@m1:2379`.
    """
    if has_private_key(argument):
        return HIDDEN
    if name := re.match(rf"{_SECRET_NAME}(=|:?\s+)", argument):
        return name[0] + HIDDEN
    before, _, address = argument.rpartition("@")
    scheme, separator, credentials = before.partition("://") if "://" in before else ("", "", before)
    return f"{scheme}{separator}{HIDDEN}@{address}" if ":" in credentials else argument


def reason_for(value: str, error: ValueError) -> str:
    """Return why `value` is invalid. That is `error`, unless it could repeat a secret in the value."""
    if isinstance(error, KeyInPlaceOfPathError) or redacted(value) == value:
        return str(error)
    return f"{redacted(value)} is not valid here; credentials have options of their own"


class KeyInPlaceOfPathError(ValueError):
    """A private key that was given instead of its file. The message does not contain it."""


def check_is_no_key(path: str) -> None:
    """Raise KeyInPlaceOfPathError if `path` is a private key, which the error about a missing file would repeat."""
    if has_private_key(path):
        raise KeyInPlaceOfPathError("expected the path of a file, but this is a secret key")
