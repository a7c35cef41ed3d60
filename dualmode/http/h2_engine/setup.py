"""Configuration of h2, so that it sends and rejects the same frames as the native engine."""

from __future__ import annotations

from typing import Any

import h2.config
import h2.connection
import h2.events
import h2.settings
import hpack

from dualmode.http.native.header_cost import CHEAP_BLOCK_BYTES, check_cost
from dualmode.http.options import HTTP2_DROPPED_HEADER_LISTS, Http2Options


class _Encoder(hpack.Encoder):
    """An HPACK encoder without a dynamic table.

    If one SETTINGS frame has several table sizes, h2 applies the last although the smallest counts. Using no table
    avoids the difference.
    """

    def __init__(self) -> None:
        super().__init__()
        hpack.Encoder.header_table_size.fset(self, 0)  # type: ignore[attr-defined]

    @property
    def header_table_size(self) -> int:
        return 0

    @header_table_size.setter
    def header_table_size(self, value: int) -> None:
        pass


class _Decoder(hpack.Decoder):
    """An HPACK decoder that refuses a block whose decoding would hold up the event loop."""

    def decode(self, data: bytes, raw: bool = False) -> Any:
        if len(data) > CHEAP_BLOCK_BYTES:
            check_cost(data)
        return super().decode(data, raw)


class _Connection(h2.connection.H2Connection):
    """An h2 connection whose open streams continue after the peer's GOAWAY (RFC 9113 section 6.8).

    h2 itself would discard its pending output and reject every later frame, including those of the same read.
    """

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[h2.events.Event]]:
        event = h2.events.ConnectionTerminated()
        event.error_code, event.last_stream_id = frame.error_code, frame.last_stream_id
        event.additional_data = frame.additional_data
        return [], [event]


def set_up(options: Http2Options, is_client: bool) -> h2.connection.H2Connection:
    """Return a configured h2 connection that has not sent anything yet."""
    config = h2.config.H2Configuration(
        client_side=is_client,
        header_encoding=None,
        validate_outbound_headers=False,
        normalize_outbound_headers=False,
        validate_inbound_headers=False,  # `validation.py` does this, and fails only the stream
    )
    connection = _Connection(config)
    connection.local_settings = h2.settings.Settings(client=is_client, initial_values=_settings(options, is_client))
    connection.encoder = _Encoder()
    connection.decoder = _Decoder()
    connection.decoder.max_header_list_size = options.header_list_bytes * HTTP2_DROPPED_HEADER_LISTS
    return connection


def _settings(options: Http2Options, is_client: bool) -> dict[h2.settings.SettingCodes, int]:
    codes = h2.settings.SettingCodes
    values = {
        codes.INITIAL_WINDOW_SIZE: options.stream_window_bytes,
        codes.MAX_FRAME_SIZE: options.frame_bytes,
        codes.MAX_HEADER_LIST_SIZE: options.header_list_bytes,
        codes.ENABLE_PUSH: 0,
    }
    if not is_client:
        values[codes.MAX_CONCURRENT_STREAMS] = options.concurrent_streams
    return values
