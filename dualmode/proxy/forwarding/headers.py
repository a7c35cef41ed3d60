"""Decides: what becomes of headers on their way through the proxy (RFC 9110 section 7.6)."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from dualmode import limits
from dualmode.http.interface import Fields, Pairs, RequestHead
from dualmode.http.routing import PeerIdentity
from dualmode.rpc.timeouts import parse_timeout

#: Of one connection only, never forwarded. `te: trailers` is put back for gRPC, which wants it from every client.
HOP_BY_HOP: Final = frozenset(
    {
        b"connection",
        b"keep-alive",
        b"proxy-authenticate",
        b"proxy-authorization",
        b"proxy-connection",
        b"te",
        b"trailer",
        b"transfer-encoding",
        b"upgrade",
    }
)
_TE: Final = (b"te", b"trailers")
_TIMEOUT_DIGITS: Final = 8
_NEXT_UNIT: Final = {b"n": b"u", b"u": b"m", b"m": b"S"}


def end_to_end(fields: Pairs) -> Pairs:
    """Without the fields of the connection, those that `connection` names included."""
    named = {
        name.strip().lower() for key, value in fields if key == b"connection" for name in value.split(b",") if name
    }
    return tuple(pair for pair in fields if pair[0] not in HOP_BY_HOP and pair[0] not in named)


class ForwardedHead:
    """The upstream form of a gRPC request head."""

    __slots__ = ("fields", "path", "timeout_seconds")

    def __init__(self, head: RequestHead, scheme: bytes) -> None:
        self.path = head.path
        #: The header fields to send to the member.
        self.fields = grpc_request(head, scheme)
        #: The client's exact timeout, or None if it has none.
        self.timeout_seconds = timeout_of(head)


def forwarded_head(head: RequestHead, scheme: bytes) -> ForwardedHead:
    """Return the upstream form of a gRPC request head, computing it once per head."""
    forwarded = head.forwarded
    if not isinstance(forwarded, ForwardedHead):
        forwarded = head.forwarded = ForwardedHead(head, scheme)
    return forwarded


def timeout_of(head: RequestHead) -> float | None:
    """`grpc-timeout`, which the JSON gateway has too. One that cannot be read is for the member to refuse."""
    value = head.get(b"grpc-timeout")
    try:
        return None if value is None else parse_timeout(value)
    except ValueError:
        return None


def grpc_request(head: RequestHead, scheme: bytes) -> Fields:
    """Return the head of a forwarded gRPC call: the client's fields, with `grpc-timeout` rounded up.

    gRPC clients send the remaining time, which differs in every call. Rounding makes consecutive heads equal, so the
    proxy encodes each only once and the member decodes it only once. The proxy enforces the exact deadline itself.
    """
    fields = [(name, rounded_up(value)) if name == b"grpc-timeout" else (name, value) for name, value in head.fields]
    return _grpc_request(head.method, scheme, head.path, head.authority, tuple(fields))


def rounded_up(timeout: bytes) -> bytes:
    """Round a `grpc-timeout` value up to two significant digits. A malformed value is left for the member to refuse."""
    digits = timeout[:-1]
    if not 2 < len(digits) <= _TIMEOUT_DIGITS or not digits.isdigit() or digits.startswith(b"0"):
        return timeout
    step: int = 10 ** (len(digits) - 2)
    rounded = b"%d" % ((int(digits) + step - 1) // step * step)
    return rounded + timeout[-1:] if len(rounded) <= _TIMEOUT_DIGITS else _in_next_unit(rounded, timeout)


def _in_next_unit(digits: bytes, timeout: bytes) -> bytes:
    """Express a timeout that has grown to nine digits in the next larger unit, or return the original."""
    unit = _NEXT_UNIT.get(timeout[-1:])
    return timeout if unit is None else digits[:-3] + unit


@lru_cache(maxsize=limits.PROXY_REMEMBERED_HEADS)
def _grpc_request(method: bytes, scheme: bytes, path: bytes, authority: bytes, fields: Pairs) -> Fields:
    pseudo = ((b":method", method), (b":scheme", scheme), (b":path", path), (b":authority", authority))
    return Fields(*pseudo, _TE, *end_to_end(fields))


@lru_cache(maxsize=limits.PROXY_REMEMBERED_HEADS)
def grpc_response(status: int, fields: Pairs) -> Fields:
    """The head of a forwarded answer. Few shapes, sent often: kept, so that each has its header block once."""
    return Fields((b":status", b"%d" % status), *end_to_end(fields))


@lru_cache(maxsize=limits.PROXY_REMEMBERED_HEADS)
def grpc_trailers(trailers: Pairs) -> Fields | None:
    """The end of a forwarded answer."""
    return Fields(*trailers) if trailers else None


def metadata(pairs: Pairs, is_gateway: bool) -> Pairs:
    """A caller's metadata on a call that is made anew for them: without what describes messages or a connection.

    From JSON any name may come. A call of the JSON gateway says so, or a member would take the proxy's certificate for
    the caller's.
    """
    kept = tuple(
        pair
        for pair in end_to_end(pairs)
        if pair[0] not in _OF_THE_MESSAGES and pair[0] and not pair[0].startswith(b":")
    )
    return (*kept, GATEWAY_MARK) if is_gateway and all(name != GATEWAY_MARK[0] for name, _ in kept) else kept


#: As etcd's gateway marks its calls.
GATEWAY_MARK: Final = (b"grpcgateway-accept", b"*/*")
_OF_THE_MESSAGES: Final = frozenset(
    {b"host", b"content-type", b"content-length", b"grpc-encoding", b"grpc-accept-encoding"}
)


def http_request(head: RequestHead, peer: PeerIdentity) -> list[tuple[bytes, bytes]]:
    """Fields of a forwarded plain HTTP request. The host is the endpoint's; whom the client asked is told beside."""
    kept = [(name, value) for name, value in end_to_end(head.fields) if name not in _REWRITTEN]
    forwarded_for = [value for name, value in head.fields if name == b"x-forwarded-for"]
    client = peer.address.rpartition(":")[0].strip("[]")
    if client:
        forwarded_for.append(client.encode())
    kept.append((b"x-forwarded-for", b", ".join(forwarded_for) or b"unknown"))
    kept.append((b"x-forwarded-host", head.get(b"x-forwarded-host") or head.authority))
    kept.append((b"x-forwarded-proto", head.get(b"x-forwarded-proto") or (b"https" if peer.is_tls else b"http")))
    return kept


def upgrade_request(fields: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """The same for a WebSocket: the handshake goes on to the member. Whether the page that asks may do so was ours to
    say, as CORS is."""
    kept = [pair for pair in fields if pair[0] != b"origin"]
    return [*kept, (b"connection", b"Upgrade"), (b"upgrade", b"websocket")]


def upgrade_response(fields: Pairs) -> Fields:
    """The member's yes to a WebSocket."""
    return http_response(101, fields).plus((b"connection", b"Upgrade"), (b"upgrade", b"websocket"))


#: Written anew, or of the hop: `expect` is answered by us.
_REWRITTEN: Final = frozenset({b"host", b"expect", b"x-forwarded-for", b"x-forwarded-host", b"x-forwarded-proto"})


def http_response(status: int, fields: Pairs) -> Fields:
    """The head of a forwarded plain answer. CORS is the proxy's own matter: two opinions would void each other."""
    kept = (pair for pair in end_to_end(fields) if not pair[0].startswith(b"access-control-"))
    return Fields((b":status", b"%d" % status), *kept)
