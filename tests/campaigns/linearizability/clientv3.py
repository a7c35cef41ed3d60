"""A grpcio client with the retry behaviour of etcd's Go client.

clientv3 waits for a connection and uses the members in turn. According to `client/v3/retry.go` and
`retry_interceptor.go`, it retries any call, including writes, that fails with DEADLINE_EXCEEDED or CANCELLED before its
own deadline. It also retries reads that fail with UNAVAILABLE, and returns all other errors.

The application sees one call, so its write must be applied at most once, however often it was sent.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from typing import Any, Final

import grpc

from dualmode.api import etcdserverpb as pb
from tests.campaigns.linearizability.calls import METHODS, CallFailedError
from tests.harness.grpc_client import CHANNEL_OPTIONS, UNARY, path_of, stream_call

_MAX_ATTEMPTS: Final = 100
_BACKOFF_SECONDS: Final = 0.025
#: A call that fails this close to its deadline has timed out, since grpcio counts in milliseconds.
_CLOCK_SLACK_SECONDS: Final = 0.005
_TIMEOUT_CODES: Final = (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
_METADATA: Final = (("client-api-version", "3.7"),)
_OPTIONS: Final = (
    *CHANNEL_OPTIONS,
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.lb_policy_name", "round_robin"),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
)


class ClientV3:
    """A client of several members. `retries` counts the retried calls."""

    def __init__(self, targets: list[str]) -> None:
        self._quorum = len(targets) // 2 + 1
        self._channel = grpc.insecure_channel(f"ipv4:{','.join(targets)}", _OPTIONS)
        self._unary = {
            method: self._channel.unary_unary(
                path_of(method),
                request_serializer=getattr(pb, request).SerializeToString,
                response_deserializer=getattr(pb, response).FromString,
            )
            for method, (_, request, response) in UNARY.items()
        }
        self._range_stream = self._channel.unary_stream(
            "/etcdserverpb.KV/RangeStream",
            request_serializer=pb.RangeRequest.SerializeToString,
            response_deserializer=pb.RangeStreamResponse.FromString,
        )
        self._watch = stream_call(self._channel, "/etcdserverpb.Watch/Watch", "WatchRequest", "WatchResponse")
        self.keep_alive = stream_call(
            self._channel, "/etcdserverpb.Lease/LeaseKeepAlive", "LeaseKeepAliveRequest", "LeaseKeepAliveResponse"
        )
        self.retries = 0

    def call(self, request: Any, timeout_seconds: float) -> Any:
        """See Caller."""
        method = METHODS[type(request)][0]
        deadline, attempt = time.monotonic() + timeout_seconds, 0
        while True:
            remaining_seconds = max(0.001, deadline - time.monotonic())
            try:
                return self._unary[method](request, timeout=remaining_seconds, wait_for_ready=True, metadata=_METADATA)
            except grpc.RpcError as error:
                attempt += 1
                has_expired = time.monotonic() > deadline - _CLOCK_SLACK_SECONDS
                if has_expired or attempt == _MAX_ATTEMPTS or not _is_retried(method, error.code()):
                    raise CallFailedError.from_status(error.code(), error.details()) from None
            self.retries += 1
            if attempt % self._quorum == 0:
                time.sleep(_BACKOFF_SECONDS * random.uniform(0.9, 1.1))

    def range_stream(self, request: Any, timeout_seconds: float, pause_seconds: float = 0.0) -> Any:
        """List keys with RangeStream and join the chunks. Pauses between chunks simulate a slow reader."""
        joined = pb.RangeResponse()
        try:
            for chunk in self._range_stream(request, timeout=timeout_seconds, wait_for_ready=True, metadata=_METADATA):
                joined.MergeFrom(chunk.range_response)
                time.sleep(pause_seconds)
        except grpc.RpcError as error:
            raise CallFailedError.from_status(error.code(), error.details()) from None
        return joined

    def watch(self, requests: Iterator[Any]) -> Any:
        """Return a cancellable stream of watch responses, which raises grpc.RpcError when it ends."""
        return self._watch(requests, wait_for_ready=True, metadata=_METADATA)

    def close(self) -> None:
        """See Caller."""
        self._channel.close()


def _is_retried(method: str, code: grpc.StatusCode) -> bool:
    return code in _TIMEOUT_CODES or (method == "Range" and code is grpc.StatusCode.UNAVAILABLE)
