"""RFC 9113 section 8: HTTP in HTTP/2. Malformed requests are stream errors (section 8.1.1)."""

import pytest

from dualmode.http.interface import ErrorCode as E
from tests.http.conformance import Case, connection_error, parameters, responded, run, stream_error
from tests.http.wire import END_HEADERS, END_STREAM, HEADERS, OPEN, PSEUDO, block, data, frame, headers, trailers

METHOD, SCHEME, AUTHORITY, PATH = PSEUDO
MALFORMED = stream_error(1, E.PROTOCOL_ERROR)


def raw(*pairs: tuple[bytes, bytes], end: bool = True) -> tuple[bytes]:
    """Return a HEADERS frame with only these fields."""
    return (frame(HEADERS, END_HEADERS | (END_STREAM if end else 0), 1, block(*pairs)),)


def field(name: bytes, value: bytes) -> tuple[bytes]:
    return (headers(1, (name, value)),)


VALID = [
    Case("8.1", "GET", raw((b":method", b"GET"), SCHEME, AUTHORITY, PATH), responded()),
    Case("8.1", "HEAD", raw((b":method", b"HEAD"), SCHEME, AUTHORITY, PATH), responded()),
    Case("8.1", "POST with a body", (OPEN, data(1, b"abc"), data(1, b"def", end=True)), responded(body=b"abcdef")),
    Case(
        "8.1",
        "POST with a body and trailers",
        (OPEN, data(1, b"abc"), trailers(1, (b"x", b"y"))),
        responded(body=b"abc"),
    ),
    Case("8.1", "pseudo-headers in another order", raw(PATH, AUTHORITY, METHOD, SCHEME), responded()),
    Case("8.2.2", "te: trailers", field(b"te", b"trailers"), responded()),
    Case("8.2.3", "cookie in several fields", (headers(1, (b"cookie", b"a=1"), (b"cookie", b"b=2")),), responded()),
    Case(
        "8.3.1",
        "OPTIONS *",
        raw((b":method", b"OPTIONS"), SCHEME, AUTHORITY, (b":path", b"*")),
        responded(),
    ),
    Case("8.3.1", "host instead of :authority", raw(METHOD, SCHEME, PATH, (b"host", b"here")), responded()),
    Case("8.3.1", "host that agrees with :authority", field(b"host", b"here"), responded()),
    Case("8.3.1", "a path with a query", raw(METHOD, SCHEME, AUTHORITY, (b":path", b"/a?b=c%20d")), responded()),
    Case(
        "8.1.1",
        "content-length that is right",
        (headers(1, (b"content-length", b"4"), end=False), data(1, b"ab"), data(1, b"cd", end=True)),
        responded(body=b"abcd"),
    ),
    Case(
        "8.1.1",
        "content-length with trailers",
        (headers(1, (b"content-length", b"2"), end=False), data(1, b"ab"), trailers(1, (b"a", b"b"))),
        responded(body=b"ab"),
    ),
    Case("8.1.1", "content-length of 0", field(b"content-length", b"0"), responded()),
    Case("8.2.1", "value with a tab and bytes above ASCII", field(b"x", b"a\tb\xc3\xa9"), responded()),
    Case("8.2.1", "empty value", field(b"x", b""), responded()),
    # Invalid, but accepted as by Go's servers.
    Case("8.2.1", "space before a value", field(b"x", b" a"), responded()),
    Case("8.2.1", "tab after a value", field(b"x", b"a\t"), responded()),
]

FIELDS = [
    Case("8.2.1", "upper-case name", field(b"X-Test", b"1"), MALFORMED),
    Case("8.2.1", "name with a space", field(b"x test", b"1"), MALFORMED),
    Case("8.2.1", "name with a colon", field(b"x:y", b"1"), MALFORMED),
    Case("8.2.1", "empty name", field(b"", b"1"), MALFORMED),
    Case("8.2.1", "name above ASCII", field(b"x\xc3", b"1"), MALFORMED),
    Case("8.2.1", "NUL in a value", field(b"x", b"a\0b"), MALFORMED),
    Case("8.2.1", "line feed in a value", field(b"x", b"a\nb: c"), MALFORMED),
    Case("8.2.1", "carriage return in a value", field(b"x", b"a\rb"), MALFORMED),
    Case("8.2.1", "line feed in :path", raw(METHOD, SCHEME, AUTHORITY, (b":path", b"/a\nb")), MALFORMED),
    Case("8.2.2", "connection", field(b"connection", b"close"), MALFORMED),
    Case("8.2.2", "keep-alive", field(b"keep-alive", b"5"), MALFORMED),
    Case("8.2.2", "proxy-connection", field(b"proxy-connection", b"close"), MALFORMED),
    Case("8.2.2", "transfer-encoding", field(b"transfer-encoding", b"chunked"), MALFORMED),
    Case("8.2.2", "upgrade", field(b"upgrade", b"websocket"), MALFORMED),
    Case("8.2.2", "te with more than trailers", field(b"te", b"trailers, deflate"), MALFORMED),
]

PSEUDO_FIELDS = [
    Case("8.3", "unknown pseudo-header", raw(*PSEUDO, (b":test", b"1")), MALFORMED),
    Case("8.3", "pseudo-header of responses", raw(*PSEUDO, (b":status", b"200")), MALFORMED),
    Case("8.3", "pseudo-header in trailers", (OPEN, trailers(1, (b":path", b"/"))), MALFORMED),
    Case("8.3", "pseudo-header after a field", raw(METHOD, SCHEME, AUTHORITY, (b"x", b"y"), PATH), MALFORMED),
    Case("8.3.1", "empty :path", raw(METHOD, SCHEME, AUTHORITY, (b":path", b"")), MALFORMED),
    Case("8.3.1", ":path without a leading slash", raw(METHOD, SCHEME, AUTHORITY, (b":path", b"svc")), MALFORMED),
    Case("8.3.1", "* for another method", raw(METHOD, SCHEME, AUTHORITY, (b":path", b"*")), MALFORMED),
    Case("8.3.1", "space in :path", raw(METHOD, SCHEME, AUTHORITY, (b":path", b"/a b")), MALFORMED),
    Case("8.3.1", "no :method", raw(SCHEME, AUTHORITY, PATH), MALFORMED),
    Case("8.3.1", "no :scheme", raw(METHOD, AUTHORITY, PATH), MALFORMED),
    Case("8.3.1", "no :path", raw(METHOD, SCHEME, AUTHORITY), MALFORMED),
    Case("8.3.1", ":method twice", raw(METHOD, METHOD, SCHEME, AUTHORITY, PATH), MALFORMED),
    Case("8.3.1", ":scheme twice", raw(METHOD, SCHEME, SCHEME, AUTHORITY, PATH), MALFORMED),
    Case("8.3.1", ":path twice", raw(METHOD, SCHEME, AUTHORITY, PATH, PATH), MALFORMED),
    Case("8.3.1", ":authority twice", raw(METHOD, SCHEME, AUTHORITY, AUTHORITY, PATH), MALFORMED),
    Case("8.3.1", ":method with a space", raw((b":method", b"GE T"), SCHEME, AUTHORITY, PATH), MALFORMED),
    Case("8.3.1", "host that differs from :authority", field(b"host", b"there"), MALFORMED),
    Case("8.3.1", "host twice", (headers(1, (b"host", b"here"), (b"host", b"here")),), MALFORMED),
    Case("8.5", "CONNECT with a path", raw((b":method", b"CONNECT"), AUTHORITY, PATH), MALFORMED),
    Case("8.5", "CONNECT without :authority", raw((b":method", b"CONNECT")), MALFORMED),
    Case("8.5", "CONNECT", raw((b":method", b"CONNECT"), AUTHORITY), responded()),
    Case("8.1", "no header at all", raw(), MALFORMED),
]

BODIES = [
    Case("8.1", "trailers that do not end the stream", (OPEN, trailers(1, (b"a", b"b"), end=False)), MALFORMED),
    Case("8.1", "a second head", (OPEN, headers(1)), MALFORMED),
    Case(
        "8.1.1",
        "less DATA than content-length",
        (headers(1, (b"content-length", b"4"), end=False), data(1, b"abc", end=True)),
        MALFORMED,
    ),
    Case(
        "8.1.1",
        "more DATA than content-length",
        (headers(1, (b"content-length", b"1"), end=False), data(1, b"abc", end=True)),
        MALFORMED,
    ),
    Case(
        "8.1.1",
        "more in several frames",
        (headers(1, (b"content-length", b"3"), end=False), data(1, b"ab"), data(1, b"cd", end=True)),
        MALFORMED,
    ),
    Case(
        "8.1.1",
        "less, ended by trailers",
        (headers(1, (b"content-length", b"3"), end=False), data(1, b"ab"), trailers(1, (b"a", b"b"))),
        MALFORMED,
        h2_differs="h2 compares content-length at DATA only",
    ),
    Case(
        "8.1.1",
        "content-length without a body",
        field(b"content-length", b"3"),
        MALFORMED,
        h2_differs="h2 compares content-length at DATA only",
    ),
    Case(
        "8.1.1", "content-length twice", (headers(1, (b"content-length", b"0"), (b"content-length", b"0")),), MALFORMED
    ),
    Case("8.1.1", "content-length with a sign", field(b"content-length", b"+0"), MALFORMED),
    Case("8.1.1", "content-length that is a list", field(b"content-length", b"0, 0"), MALFORMED),
    Case("8.2.2", "connection in trailers", (OPEN, trailers(1, (b"connection", b"close"))), MALFORMED),
    Case("8.2.1", "upper-case name in trailers", (OPEN, trailers(1, (b"A", b"b"))), MALFORMED),
    Case("8.4", "push from a client", (frame(5, END_HEADERS, 1, bytes(4)),), connection_error(E.PROTOCOL_ERROR)),
]


@pytest.mark.parametrize(("engine", "case"), parameters([*VALID, *FIELDS, *PSEUDO_FIELDS, *BODIES]))
def test_requests_have_the_outcome_that_rfc_9113_requires(engine: str, case: Case) -> None:
    """A case lists a request's frames and the expected response or error. `run` sends them and asserts it."""
    run(engine, case)
