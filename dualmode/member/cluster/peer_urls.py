"""Validate the peer URLs that a client gives a member.

Every etcd member must be able to parse them. One that cannot crashes, and crashes again at every start, because the URL
is in the log.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from dualmode import errors
from dualmode.urls import Url, parse_url

#: A host character in a Go URL. Non-ASCII bytes may be percent-encoded, a percent sign must be, and nothing else may.
_NAME: Final = r"(?:[^\x00-\x7f]|[\w.~!$&'()*+,;=<>\"-]|%25|%[89A-Fa-f][0-9A-Fa-f])"
_HOST: Final = re.compile(_NAME + "+")
#: A zone follows an encoded percent sign.
_IPV6: Final = re.compile(rf"[0-9A-Fa-f:.]+(?:%25{_NAME}+)?")
#: The text after `unix://`. Go parses everything before the first slash as a host.
_SOCKET: Final = re.compile(rf"(?:{_NAME}*(?::[0-9]*)?)(?:/(?:[^%\x00-\x1f\x7f]|%[0-9A-Fa-f]{{2}})*)?")
#: etcd 3.4 also requires a port in a `unix://` URL.
_OLD_SOCKET: Final = re.compile(rf"{_NAME}*:[0-9]*")


def checked(urls: Sequence[str], has_old_members: bool) -> list[str]:
    """Return `urls` in normalized form, or raise BAD_MEMBER_URLS. `has_old_members` applies etcd 3.4's rules."""
    try:
        parsed = [parse_url(url) for url in urls]
    except ValueError:
        raise errors.BAD_MEMBER_URLS from None
    if not parsed or not all(_is_readable(url, has_old_members) for url in parsed):
        raise errors.BAD_MEMBER_URLS
    return [str(url) for url in parsed]


def _is_readable(url: Url, has_old_members: bool) -> bool:
    if url.is_unix:
        form, text = _OLD_SOCKET if has_old_members else _SOCKET, url.path
    else:
        form, text = _IPV6 if ":" in url.host else _HOST, url.host
    return form.fullmatch(text) is not None
