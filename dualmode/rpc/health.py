"""The standard gRPC health service (grpc.health.v1), which clients and load balancers query."""

from __future__ import annotations

import trio

from dualmode.api import healthpb
from dualmode.errors import Code, fixed_error
from dualmode.rpc.calls import Kind, Method, ServerStream, UnaryCall
from dualmode.rpc.decode import decode

_SERVICE = "grpc.health.v1.Health"
_UNKNOWN_SERVICE = fixed_error(Code.NOT_FOUND, "unknown service")


class HealthService:
    """The health service. As in etcd, it knows only the service "", which means the whole server."""

    def __init__(self) -> None:
        self._is_serving = True
        self._watchers: set[ServerStream] = set()

    def methods(self) -> list[Method]:
        """Return the methods for the method table."""
        request, response = healthpb.HealthCheckRequest, healthpb.HealthCheckResponse
        return [
            Method(_SERVICE, "Check", Kind.UNARY, request, response, self.check),
            Method(
                _SERVICE, "List", Kind.UNARY, healthpb.HealthListRequest, healthpb.HealthListResponse, self.list_all
            ),
            Method(_SERVICE, "Watch", Kind.SERVER_STREAM, request, response, self.watch),
        ]

    def set_serving(self, is_serving: bool) -> None:
        """Set the serving status, and notify watchers if it changed."""
        if is_serving != self._is_serving:
            self._is_serving = is_serving
            for stream in list(self._watchers):
                stream.send_now(self._status(""))

    def _status(self, service: str) -> bytes:
        response = healthpb.HealthCheckResponse
        if service:
            status = response.SERVICE_UNKNOWN
        else:
            status = response.SERVING if self._is_serving else response.NOT_SERVING
        return bytes(response(status=status).SerializeToString())

    def check(self, call: UnaryCall, message: bytes) -> None:
        """Respond with the current status."""
        service = decode(healthpb.HealthCheckRequest, message).service
        if service:
            raise _UNKNOWN_SERVICE
        call.reply(self._status(service))

    def list_all(self, call: UnaryCall, message: bytes) -> None:
        """Respond with the status of all known services."""
        decode(healthpb.HealthListRequest, message)
        status = healthpb.HealthCheckResponse.FromString(self._status(""))
        call.reply(healthpb.HealthListResponse(statuses={"": status}).SerializeToString())

    async def watch(self, stream: ServerStream) -> None:
        """Send the status now and at each change, until the client leaves. An unknown service gets one response."""
        service = decode(healthpb.HealthCheckRequest, await stream.receive() or b"").service
        stream.send_now(self._status(service))
        if not service:
            self._watchers.add(stream)
        try:
            await trio.sleep_forever()  # cancelled when the client leaves
        finally:
            self._watchers.discard(stream)
