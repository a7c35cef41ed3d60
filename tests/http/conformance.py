"""Conformance cases: after a valid handshake, a case sends some frames and expects one outcome.

The cases are in test_conformance_*.py, ordered by section of RFC 9113 and RFC 7541. `native` must produce the outcome
exactly. `h2` may turn a stream error into a connection error (section 5.4.2). Where it differs otherwise, the case sets
`h2_differs` and is expected to fail on h2.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pytest

from dualmode.http.interface import ErrorCode, RequestReceived
from dualmode.http.options import Http2Options
from tests.http.wire import ACK, DATA, END_STREAM, GOAWAY, HEADERS, PING, RST_STREAM, Wire, frame

PROBE = b"are you?"


@dataclass(frozen=True)
class ConnectionFails:
    """A connection error: a GOAWAY with one of the codes, and a closed connection. `native` sends the first code."""

    codes: tuple[ErrorCode, ...]


@dataclass(frozen=True)
class StreamFails:
    """A stream error: an RST_STREAM with one of the codes, with the connection still open."""

    stream_id: int
    codes: tuple[ErrorCode, ...]


@dataclass(frozen=True)
class Responded:
    """Complete responses on these streams, with the connection still open."""

    stream_ids: tuple[int, ...]
    body: bytes | None = None


@dataclass(frozen=True)
class Alive:
    """No error: a PING is acknowledged and no stream was reset."""


def connection_error(*codes: ErrorCode) -> ConnectionFails:
    return ConnectionFails(codes)


def stream_error(stream_id: int, *codes: ErrorCode) -> StreamFails:
    return StreamFails(stream_id, codes)


def responded(*stream_ids: int, body: bytes | None = None) -> Responded:
    return Responded(stream_ids or (1,), body)


ALIVE = Alive()


@dataclass(frozen=True)
class Case:
    """The frames that a client sends and the expected outcome, for one clause of an RFC."""

    clause: str
    description: str
    frames: tuple[bytes, ...]
    outcome: Any
    options: Http2Options = field(default_factory=Http2Options)
    auto_respond: bool = True
    handshake: bool = True
    h2_differs: str = ""


def parameters(cases: list[Case]) -> list[Any]:
    """Return the pytest parameters that run every case on both engines."""
    found = []
    for engine in ("native", "h2"):
        for case in cases:
            marks = [pytest.mark.xfail(reason=case.h2_differs)] if case.h2_differs and engine == "h2" else []
            found.append(pytest.param(engine, case, id=f"{engine}-{case.clause} {case.description}", marks=marks))
    return found


def run(engine: str, case: Case) -> None:
    """Send the frames in one read and then one by one, and check the outcome each time."""
    for one_by_one in (False, True):
        wire = Wire(engine, options=case.options, auto_respond=case.auto_respond, handshake=case.handshake)
        if one_by_one:
            wire.feed_separately(case.frames)
        else:
            wire.feed(*case.frames)
        assert_outcome(wire, case.outcome, exact=engine == "native")


def assert_outcome(wire: Wire, outcome: Any, exact: bool) -> None:
    """Assert that the server's output matches `outcome`. Without `exact`, any of the listed codes is accepted."""
    goaways = [sent.code for sent in wire.of_kind(GOAWAY)]
    resets = [(sent.stream_id, sent.code) for sent in wire.of_kind(RST_STREAM)]
    if isinstance(outcome, ConnectionFails):
        assert goaways, "no GOAWAY"
        assert goaways[0] in (outcome.codes[:1] if exact else outcome.codes)
        assert wire.ended is not None
        assert wire.server.is_finished
        assert wire.server.receive(frame(PING, 0, 0, PROBE), 0.0) == []
        return
    if isinstance(outcome, StreamFails):
        expected = [(outcome.stream_id, code) for code in outcome.codes]
        if not exact and goaways:
            assert goaways[0] in outcome.codes
            return
        assert [sent for sent in resets if sent in expected[: 1 if exact else None]], (resets, goaways)
        assert_alive(wire)
        return
    assert not goaways
    assert not resets
    if isinstance(outcome, Responded):
        ends = {sent.stream_id for sent in wire.frames if sent.kind in (HEADERS, DATA) and sent.flags & END_STREAM}
        assert set(outcome.stream_ids) <= ends
        if outcome.body is not None:
            assert [event.body for event in wire.events_of(RequestReceived)] == [outcome.body]
    assert_alive(wire)


def assert_alive(wire: Wire) -> None:
    wire.feed(frame(PING, 0, 0, PROBE))
    assert [sent.payload for sent in wire.of_kind(PING) if sent.flags & ACK][-1:] == [PROBE]
    assert wire.ended is None
