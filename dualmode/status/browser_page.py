"""The status page at `/`: `browser/page.html` with its style sheet and scripts inlined on first request.

The page uses the JSON gateway like any client, so it cannot bypass permissions or proxy guards. It keeps its token in
memory rather than in a cookie, so other sites cannot use it, and its content security policy allows connections only to
this server.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Final
from urllib.parse import quote

from dualmode.http.interface import Pairs, RequestHead
from dualmode.http.routing import Link, Route, Sink
from dualmode.status.responses import HttpResponse

_STYLE: Final = '<link rel="stylesheet" href="page.css">'
_SCRIPT: Final = re.compile(r'<script src="([\w/]+\.js)"></script>')


@cache
def browser_page(mode: str, may_write: bool, user: str = "") -> HttpResponse:
    """Build the page for `mode` ("member" or "proxy"). `may_write` shows the controls that change keys.

    `user` is given if the server makes the page's calls as that user.
    """
    directory = Path(__file__).with_name("browser")
    page = (directory / "page.html").read_text(encoding="utf-8")
    style = (directory / "page.css").read_text(encoding="utf-8")
    scripts = {name: (directory / name).read_text(encoding="utf-8") for name in _SCRIPT.findall(page)}
    page = page.replace(_STYLE, f"<style>{style}</style>")
    page = _SCRIPT.sub(lambda found: f"<script>{scripts[found[1]]}</script>", page)
    page = page.replace('data-mode=""', f'data-mode="{mode}"')
    page = page.replace('data-writes=""', f'data-writes="{str(may_write).lower()}"')
    page = page.replace('data-user=""', f'data-user="{quote(user)}"')
    return HttpResponse(200, page.encode(), "text/html; charset=utf-8", _fields(style, scripts.values()))


def _fields(style: str, scripts: Iterable[str]) -> Pairs:
    policy = (
        "default-src 'none'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        f"style-src {_hash_of(style)}; script-src {' '.join(map(_hash_of, scripts))}"
    )
    return (
        (b"content-security-policy", policy.encode()),
        (b"x-content-type-options", b"nosniff"),
        (b"referrer-policy", b"no-referrer"),
        (b"cache-control", b"no-cache"),
        (b"vary", b"accept"),
    )


def _hash_of(text: str) -> str:
    return f"'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'"


def wants_page(head: RequestHead) -> bool:
    """Return whether the request accepts HTML, as a browser's does. Other requests for `/` are routed normally."""
    return head.method in (b"GET", b"HEAD") and b"text/html" in (head.get(b"accept") or b"")


class BrowserPageRoute:
    """The route for `/`, which serves the status page to browsers and passes other requests to `fallback`."""

    def __init__(self, mode: str, may_write: bool, fallback: Route, user: str = "") -> None:
        self._user = user
        self._mode = mode
        self._may_write = may_write
        self._fallback = fallback
        self.body_limit = fallback.body_limit

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        if not wants_page(head):
            return self._fallback.serve(link, stream_id, head, body)
        page = browser_page(self._mode, self._may_write, self._user)
        link.respond(stream_id, page.head, page.body)
        return None

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        self._fallback.refuse_body(link, stream_id, head, start)
