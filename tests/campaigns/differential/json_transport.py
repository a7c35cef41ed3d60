"""A transport that sends operations to a server's JSON gateway over HTTP/1.1.

Each watch is a separate request with an endless response. The only way to cancel it is to close the connection.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import socket
import threading
from collections.abc import Callable
from typing import Any, Final

from google.protobuf import json_format

from dualmode.api import etcdserverpb
from tests.campaigns.differential.compare import Outcome
from tests.campaigns.differential.methods import METHODS, SERVER_STREAMS
from tests.campaigns.differential.operation import Operation
from tests.campaigns.differential.transport import CALL_TIMEOUT_SECONDS, HistoryKeeper, Tokens
from tests.harness.grpc_client import Client

_STREAMS: Final = SERVER_STREAMS | {"LeaseKeepAlive"}
_WATCH_PATH: Final = "/v3/watch"


def encode_body(message: Any) -> str:
    return json_format.MessageToJson(message, preserving_proto_field_name=True, indent=None, ensure_ascii=False)


def parse_response(fields: dict[str, Any], message: Any) -> Outcome:
    """Parse a JSON response into `message`, or return an error outcome if it is not in etcd's canonical form.

    That form has 64-bit numbers as strings, enums by name, the proto's field names and no default values.
    """
    json_format.ParseDict(fields, message)
    canonical = json_format.MessageToDict(message, preserving_proto_field_name=True)
    if canonical != fields:
        return Outcome(code=-1, text=f"not etcd's JSON: {json.dumps(fields)[:300]}")
    return Outcome(message)


def parse_error(error: dict[str, Any]) -> Outcome:
    """Convert a JSON error. etcd 3.5.1 names a stream's status code `grpc_code`, and later releases `code`."""
    inner = error.get("error")
    if not isinstance(inner, dict):
        inner = error
    return Outcome(code=inner.get("grpc_code", inner.get("code")), text=inner["message"])


class JsonTransport:
    """One HTTP/1.1 connection for calls, and a gRPC `client` that resets the store before a run."""

    with_hash_kv = False
    has_stream_per_watch = True

    def __init__(self, target: str) -> None:
        self.client = Client(target)
        self.tokens = Tokens()
        self._target = target
        self._connection = http.client.HTTPConnection(target, timeout=CALL_TIMEOUT_SECONDS)

    def headers(self, user: str) -> dict[str, str]:
        token = self.tokens.get(user)
        return {"content-type": "application/json"} | ({"authorization": token} if token else {})

    def begin(self, operation: Operation) -> Callable[[], Outcome]:
        path = METHODS[operation.method].json_path
        body = encode_body(operation.request).encode()
        self._connection.request("POST", path, body, self.headers(operation.user))

        def outcome() -> Outcome:
            try:
                return self._outcome(operation)
            except (OSError, http.client.HTTPException) as error:
                self._connection.close()
                return Outcome(code=-1, text=f"no response: {error!r}")

        return outcome

    def _outcome(self, operation: Operation) -> Outcome:
        response = self._connection.getresponse()
        is_stream = operation.method in _STREAMS
        text = response.readline() if is_stream else response.read()
        if is_stream and not response.isclosed():
            if operation.method in SERVER_STREAMS:
                self._connection.close()  # only the first message is compared
            else:
                response.read()
        fields = json.loads(text)
        if is_stream and "result" in fields:
            fields = fields["result"]
        elif response.status != 200 or "error" in fields:
            return parse_error(fields)
        return self.tokens.learn(operation, parse_response(fields, METHODS[operation.method].response()))

    def open_watch(self, user: str) -> JsonWatches:
        return JsonWatches(self._target, self.headers(user))

    def close(self) -> None:
        self._connection.close()
        self.client.close()


class JsonWatches(HistoryKeeper):
    """The watches of one user, each on its own connection."""

    def __init__(self, target: str, headers: dict[str, str]) -> None:
        super().__init__()
        self._target = target
        self._headers = headers
        self._connections: dict[int, http.client.HTTPConnection] = {}

    def create(self, request: Any) -> Outcome:
        connection = self._connections[request.watch_id] = http.client.HTTPConnection(self._target, timeout=None)
        body = encode_body(etcdserverpb.WatchRequest(create_request=request)).encode()
        seen = len(self.created)
        self.end = None
        connection.request("POST", _WATCH_PATH, body, self._headers)
        threading.Thread(target=self._collect, args=(connection,), daemon=True).start()
        if self.wait(lambda: len(self.created) > seen):
            return Outcome(self.created[seen])
        return Outcome(code=-1, text=f"no created response: {self.end or 'timed out'}")

    def _collect(self, connection: http.client.HTTPConnection) -> None:
        try:
            response = connection.getresponse()
            while line := response.readline():
                fields = json.loads(line)
                if "error" in fields:
                    self.record_end(str(parse_error(fields)))
                    return
                outcome = parse_response(fields["result"], etcdserverpb.WatchResponse())
                if outcome.response is None:
                    self.record_end(outcome.text)
                    return
                self.record(outcome.response)
        except (OSError, AttributeError, ValueError, http.client.HTTPException):  # closed while being read
            pass

    def cancel(self, watch_id: int) -> Outcome:
        """Cancel a watch by closing its connection. The server sends no response."""
        connection = self._connections.pop(watch_id)
        disconnect(connection)
        return Outcome(etcdserverpb.WatchResponse())

    def progress(self) -> Outcome:
        raise NotImplementedError("a request body with one message has ended")

    def close(self) -> None:
        for connection in self._connections.values():
            disconnect(connection)


def disconnect(connection: http.client.HTTPConnection) -> None:
    """Close a connection that another thread is reading from."""
    sock = connection.sock
    if sock is not None:
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
    connection.close()
