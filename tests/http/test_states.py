"""The table of stream states is complete and agrees with the comparisons on the hot path."""

from __future__ import annotations

import pytest

from dualmode.http.native import states
from dualmode.http.native.errors import Http2ConnectionError, Http2StreamError
from dualmode.http.native.frames import DATA, HEADERS, RST_STREAM, WINDOW_UPDATE
from dualmode.http.native.stream import Stream
from dualmode.http.native.stream_table import StreamTable

KINDS = (DATA, HEADERS, RST_STREAM, WINDOW_UPDATE)
ALL = range(len(states.NAMES))


@pytest.mark.parametrize("state", ALL)
def test_every_state_has_a_rule_for_every_frame_type(state: int) -> None:
    """`states.RECEIVED` says whether a received frame is accepted, ignored, a stream error or a connection error."""
    assert set(states.RECEIVED[state]) == set(KINDS)
    for scope, _ in states.RECEIVED[state].values():
        assert scope in {"accept", "ignore", "stream", "connection"}


@pytest.mark.parametrize("state", [states.OPEN, states.HALF_CLOSED_LOCAL, states.HALF_CLOSED_REMOTE])
def test_exactly_the_live_states_up_to_half_closed_local_accept_data(state: int) -> None:
    """The hot path compares state numbers instead of looking up the rule in `states.RECEIVED`."""
    may_send = states.RECEIVED[state][DATA] == states.ACCEPT
    assert may_send == (state <= states.HALF_CLOSED_LOCAL)


def table(state: int) -> StreamTable:
    """Return a table with stream 5 in the given state. Stream 3 was skipped, and 7 is the highest."""
    streams = StreamTable()
    for stream_id in (1, 5, 7):
        streams.use_number(stream_id)
    if state in (states.OPEN, states.HALF_CLOSED_LOCAL, states.HALF_CLOSED_REMOTE):
        streams.live[5] = Stream(5, state, None, 0, -1, 0, 0)
    elif state in (states.RESET_BY_PEER, states.RESET_BY_US):
        streams.note_reset(5, state)
    return streams


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("state", ALL)
def test_each_frame_type_is_accepted_ignored_or_rejected_as_the_rule_for_its_stream_state_requires(
    state: int, kind: int
) -> None:
    """`check_frame` must follow the rule table `states.RECEIVED`. `table` puts stream 5 in the given state."""
    stream_id = 9 if state == states.IDLE else 5
    streams = table(state)
    assert streams.state_of(stream_id) == state
    scope, code = states.RECEIVED[state][kind]
    if scope == "connection":
        with pytest.raises(Http2ConnectionError) as caught:
            streams.check_frame(kind, stream_id)
        assert caught.value.code == code
        assert states.NAMES[state] in str(caught.value)
    elif scope == "stream":
        with pytest.raises(Http2StreamError) as stream_error:
            streams.check_frame(kind, stream_id)
        assert (stream_error.value.stream_id, stream_error.value.code) == (stream_id, code)
    else:
        assert streams.check_frame(kind, stream_id) == (scope == "accept")


def test_skipped_stream_ids_are_distinguished_from_closed_ones() -> None:
    """The client has used stream IDs 1, 5 and 7, so 3 was skipped and 5 is closed."""
    streams = table(states.CLOSED)
    with pytest.raises(Http2ConnectionError, match="opened after"):
        streams.check_frame(HEADERS, 3)
    with pytest.raises(Http2ConnectionError, match="closed"):
        streams.check_frame(HEADERS, 5)
    assert streams.state_of(2) == states.IDLE
