"""A WebSocket client built on wsproto, so that dualmode's framing is checked by an independent implementation."""

from __future__ import annotations

import json
import socket
import ssl
from typing import Any

from wsproto import ConnectionType, WSConnection
from wsproto.events import (
    AcceptConnection,
    CloseConnection,
    Event,
    Ping,
    RejectConnection,
    Request,
    TextMessage,
)

TIMEOUT_SECONDS = 10.0


class WebSocketClient:
    """One WebSocket connection. `handshake_response` is the server's response to the handshake."""

    def __init__(
        self,
        target: str,
        path: str,
        *headers: tuple[str, str],
        subprotocols: tuple[str, ...] = (),
        tls: ssl.SSLContext | None = None,
    ) -> None:
        host, _, port = target.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), timeout=TIMEOUT_SECONDS)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        self._connection = WSConnection(ConnectionType.CLIENT)
        self._events: list[Event] = []
        self._text = ""
        extra = [(name.encode(), value.encode()) for name, value in headers]
        self.send(Request(host=target, target=path, extra_headers=extra, subprotocols=list(subprotocols)))
        self.handshake_response = self.next_event()

    @property
    def is_open(self) -> bool:
        return isinstance(self.handshake_response, AcceptConnection)

    @property
    def status(self) -> int:
        """The HTTP status of a rejected handshake."""
        assert isinstance(self.handshake_response, RejectConnection), self.handshake_response
        return self.handshake_response.status_code

    def send(self, event: Event) -> None:
        self._socket.sendall(self._connection.send(event))

    def send_json(self, message: Any) -> None:
        """Send one JSON message."""
        self.send(TextMessage(data=json.dumps(message)))

    def ping(self) -> None:
        self.send(Ping(payload=b"are you there"))

    def next_event(self) -> Event | None:
        """Return the next event, or None if the server has closed the connection."""
        while not self._events:
            data = self._socket.recv(65536)
            if not data:
                return None
            self._connection.receive_data(data)
            self._events.extend(self._connection.events())
        return self._events.pop(0)

    def next_text(self) -> str | None:
        """Return the next complete message, or None if the connection has closed, with or without a close frame."""
        text = ""
        while True:
            event = self.next_event()
            if event is None or isinstance(event, CloseConnection):
                return None
            if isinstance(event, TextMessage):
                text += event.data
                if event.message_finished:
                    return text

    def next_json(self) -> Any:
        text = self.next_text()
        assert text is not None, "the server closed the connection"
        return json.loads(text)

    def close(self) -> None:
        self._socket.close()

    def __enter__(self) -> WebSocketClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
