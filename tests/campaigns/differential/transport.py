"""The interface through which a run calls a server, and its implementation with grpcio."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final, Protocol

import grpc

from dualmode.api import etcdserverpb
from tests.campaigns.differential.compare import Outcome
from tests.campaigns.differential.methods import METHODS, SERVER_STREAMS, Method
from tests.campaigns.differential.operation import Operation
from tests.harness.grpc_client import Client, RequestFeed, once
from tests.harness.servers import Certificates

CALL_TIMEOUT_SECONDS: Final = 20.0
WATCH_TIMEOUT_SECONDS: Final = 10.0

Metadata = tuple[tuple[str, str], ...]


class WatchHistory:
    """The events of one watch in order, and the `closing` response that cancelled it."""

    def __init__(self) -> None:
        self.events: list[Any] = []
        self.closing: Any = None
        self.mismatches: list[str] = []

    def record(self, response: Any) -> None:
        if response.canceled:
            self.closing = response
        if not response.events:
            return
        first = response.events[0].kv.mod_revision
        if self.events and not response.fragment:
            last = self.events[-1].kv.mod_revision
            if first < last or (first == last and not self._was_fragment):
                self.mismatches.append(f"revision {first} follows {last} in another response")
        if response.header.revision < response.events[-1].kv.mod_revision:
            self.mismatches.append(f"header revision {response.header.revision} is below the newest event's")
        self._was_fragment = response.fragment
        self.events.extend(response.events)

    _was_fragment = False


class Tokens:
    """The tokens that one server has issued, by user."""

    def __init__(self) -> None:
        self._tokens: dict[str, str] = {}

    def get(self, user: str) -> str:
        return self._tokens.get(user, "")

    def learn(self, operation: Operation, outcome: Outcome) -> Outcome:
        """Store the token of an Authenticate response and replace it with its shape, since tokens are random."""
        if operation.method == "Authenticate" and outcome.response is not None:
            self._tokens[operation.request.name] = outcome.response.token
            shape = outcome.response.token.partition(".")
            outcome.response.token = f"{len(shape[0])} letters{shape[1]}"
        return outcome


class HistoryKeeper:
    """The responses of a group of watches, by watch ID. Reader threads call `record`."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self.created: list[Any] = []
        self.progressed: list[Any] = []
        self.histories: dict[int, WatchHistory] = {}
        self.end: str | None = None

    def record(self, response: Any) -> None:
        with self._changed:
            if response.created:
                self.created.append(response)
                if not response.canceled:
                    self.histories[response.watch_id] = WatchHistory()
            elif response.watch_id in self.histories:
                self.histories[response.watch_id].record(response)
            elif response.watch_id == -1 and not response.canceled:
                self.progressed.append(response)
            self._changed.notify_all()

    def record_end(self, reason: str) -> None:
        with self._changed:
            self.end = reason
            self._changed.notify_all()

    def wait(self, condition: Callable[[], bool], timeout_seconds: float = WATCH_TIMEOUT_SECONDS) -> bool:
        with self._changed:
            return self._changed.wait_for(lambda: condition() or self.end is not None, timeout_seconds) and condition()


class WatchStream(HistoryKeeper):
    """One bidirectional Watch call, with a thread that collects its responses."""

    def __init__(self, call: Any, metadata: Metadata = ()) -> None:
        super().__init__()
        self._feed = RequestFeed()
        self._responses = call(self._feed, metadata=metadata)
        threading.Thread(target=self._collect, daemon=True).start()

    def _collect(self) -> None:
        try:
            for response in self._responses:
                self.record(response)
            self.record_end("the server ended the stream")
        except grpc.RpcError as error:
            self.record_end(f"{error.code()}: {error.details()}")

    def _request(self, responses: list[Any], request: Any, kind: str) -> Outcome:
        seen = len(responses)
        self._feed.send(request)
        if self.wait(lambda: len(responses) > seen):
            return Outcome(responses[seen])
        return Outcome(code=-1, text=f"no {kind} response: {self.end or 'timed out'}")

    def create(self, request: Any) -> Outcome:
        return self._request(self.created, etcdserverpb.WatchRequest(create_request=request), "created")

    def progress(self) -> Outcome:
        request = etcdserverpb.WatchRequest(progress_request=etcdserverpb.WatchProgressRequest())
        return self._request(self.progressed, request, "progress")

    def cancel(self, watch_id: int) -> Outcome:
        history = self.histories[watch_id]
        if history.closing is None:
            self._feed.send(
                etcdserverpb.WatchRequest(cancel_request=etcdserverpb.WatchCancelRequest(watch_id=watch_id))
            )
        if self.wait(lambda: history.closing is not None):
            return Outcome(history.closing)
        return Outcome(code=-1, text=f"no canceled response: {self.end or 'timed out'}")

    def close(self) -> None:
        self._feed.close()
        self._responses.cancel()


class Watches(Protocol):
    """The watches of one user on one server."""

    histories: dict[int, WatchHistory]

    def create(self, request: Any) -> Outcome: ...

    def cancel(self, watch_id: int) -> Outcome: ...

    def progress(self) -> Outcome: ...

    def close(self) -> None: ...


class Transport(Protocol):
    """A run's access to one server.

    `with_hash_kv` is true if it supports HashKV, and `has_stream_per_watch` if each watch has its own stream.
    """

    with_hash_kv: bool
    has_stream_per_watch: bool
    client: Client

    def begin(self, operation: Operation) -> Callable[[], Outcome]:
        """Send an operation, and return a function that waits for its response, or for the first one of a stream."""

    def open_watch(self, user: str) -> Watches: ...

    def close(self) -> None: ...


class GrpcTransport:
    with_hash_kv = True
    has_stream_per_watch = False

    def __init__(
        self, target: str, tls: Certificates | None = None, encode: Callable[[Any], bytes] | None = None
    ) -> None:
        """`encode` replaces protobuf's encoder for requests."""
        self.client = Client(target, tls)
        self._encode = encode
        self.tokens = Tokens()
        self._calls = {name: self._call_of(name, method) for name, method in METHODS.items()}

    def _call_of(self, name: str, method: Method) -> Any:
        channel = self.client.channel
        make = channel.unary_unary
        if name in SERVER_STREAMS:
            make = channel.unary_stream
        elif name == "LeaseKeepAlive":
            make = channel.stream_stream
        return make(
            method.grpc_path,
            request_serializer=self._encode or method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )

    def _metadata(self, user: str) -> Metadata:
        token = self.tokens.get(user)
        return (("token", token),) if token else ()

    def begin(self, operation: Operation) -> Callable[[], Outcome]:
        call, metadata = self._calls[operation.method], self._metadata(operation.user)
        if operation.method in SERVER_STREAMS or operation.method == "LeaseKeepAlive":
            return lambda: self._first(call, operation, metadata)
        future = call.future(operation.request, timeout=CALL_TIMEOUT_SECONDS, metadata=metadata)

        def outcome() -> Outcome:
            try:
                return self.tokens.learn(operation, Outcome(future.result()))
            except grpc.RpcError as error:
                return failed(error)

        return outcome

    @staticmethod
    def _first(call: Any, operation: Operation, metadata: Metadata) -> Outcome:
        """Return the first response of a stream."""
        request = once(operation.request) if operation.method == "LeaseKeepAlive" else operation.request
        responses = call(request, timeout=CALL_TIMEOUT_SECONDS, metadata=metadata)
        try:
            return Outcome(next(responses))
        except StopIteration:
            return Outcome(code=-1, text="the stream ended without a response")
        except grpc.RpcError as error:
            return failed(error)
        finally:
            responses.cancel()

    def open_watch(self, user: str) -> WatchStream:
        return WatchStream(self.client.watch, self._metadata(user))

    def close(self) -> None:
        self.client.close()


def failed(error: Any) -> Outcome:
    return Outcome(code=error.code().value[0], text=error.details())
