"""Refuse a client's arguments without quoting them if they may be secrets, because exceptions end up in logs.

A key can be recognised, but a password cannot. So an invalid value is quoted only if it resembles what was expected.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from dualmode.client.core.endpoints import endpoint_url
from dualmode.config.redaction import has_private_key
from dualmode.errors import StartError
from dualmode.urls import parse_endpoint

_PLAIN_URL: Final = r"\w+://[\w.\[\]-]*(:\d*)?(/[\w/]*)?"
_TLS_SUFFIXES: Final = (".pem", ".crt", ".cer", ".cert", ".key")


def check_endpoints(endpoints: Sequence[object]) -> None:
    """Raise StartError for an invalid endpoint that may be a secret, as in `Client(url, "root:password")`."""
    texts = [one for one in endpoints if isinstance(one, str)]
    check_no_keys({f"endpoint {number}": text for number, text in enumerate(texts, 1)})
    for number, text in enumerate((part.strip() for one in texts for part in one.split(",") if part.strip()), 1):
        try:
            parse_endpoint(endpoint_url(text, ()))
        except ValueError:
            if not re.fullmatch(_PLAIN_URL, text):
                raise StartError(
                    f'endpoint {number} does not have the form "host:port" or "https://host:port"; '
                    "pass any credentials as user= and password="
                ) from None


def check_no_keys(arguments: Mapping[str, object]) -> None:
    """Raise StartError if one of the named arguments is a private key."""
    for name, value in arguments.items():
        if isinstance(value, str | bytes) and has_private_key(os.fsdecode(value)):
            raise StartError(f"{name} is a private key; write the key to a file, and pass its path as key_file")


def check_files(files: Mapping[str, str]) -> None:
    """Raise StartError if one of the named arguments is not a file, and does not resemble the path of one."""
    check_no_keys(files)
    for name, given in files.items():
        path = os.fsdecode(given)
        top_directory = re.match(r"/*[^/]+/", path)
        is_path = path.endswith(_TLS_SUFFIXES) or (top_directory and os.path.isdir(top_directory[0]))
        if path and not is_path and not os.path.exists(path):
            raise StartError(
                f"{name} names no existing file; check the path, which is hidden here in case it is a secret"
            )


def check_password(password: object) -> None:
    """Raise UnicodeError if a request cannot carry `password`. The codec's own error would contain it."""
    with suppress(UnicodeError):
        if isinstance(password, str):
            password.encode()
        elif isinstance(password, bytes):
            password.decode()
        return
    raise UnicodeError("the password is not valid UTF-8; check the encoding of the file or variable that it came from")
