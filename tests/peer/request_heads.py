"""Request heads as a peer sends them."""

from dualmode.http.interface import RequestHead
from dualmode.peer.identity_headers import request_fields
from dualmode.peer.interface import MemberIdentity

IDENTITY = MemberIdentity(0x10, 0xABC, ("http://a:1", "http://b:2"), "3.6.0")


def head(**fields: str) -> RequestHead:
    """Return a dualmode peer's request head with these fields replaced (underscores for dashes); "" omits one."""
    named = {name.lower(): value for name, value in request_fields(IDENTITY)}
    named |= {name.replace("_", "-"): value for name, value in fields.items()}
    pairs = tuple((name.encode(), value.encode("latin-1")) for name, value in named.items() if value)
    return RequestHead(b"POST", b"http", b"localhost", b"/raft", pairs)
