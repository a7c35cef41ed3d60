"""A member that is called without listeners, by callers that can disconnect."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio

from dualmode.errors import RpcError
from dualmode.member.server import MemberServer
from dualmode.rpc.calls import Method
from dualmode.rpc.local_calls import LocalCall
from dualmode.rpc.tasks import run_call


class UnaryCall(LocalCall):
    """A unary call whose client can disconnect."""

    def __init__(self, nursery: trio.Nursery) -> None:
        super().__init__()
        self._nursery = nursery
        self._scope = trio.CancelScope()

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        async def run() -> None:
            error = await run_call(self._scope, "test", function, *args)
            if error is not None and not self.is_over:
                self.fail(error)

        self._nursery.start_soon(run)

    def disconnect(self) -> None:
        self._scope.cancel()


class FakeStream:
    """A server stream with one request, which collects its responses in `sent`."""

    def __init__(self, request: bytes) -> None:
        call = LocalCall()
        self.metadata, self.peer = call.metadata, call.peer
        self._request = request
        self.sent: list[bytes] = []
        self.error: RpcError | None = None

    async def receive(self) -> bytes:
        return self._request

    async def send(self, message: bytes) -> None:
        self.sent.append(message)


class MemberClient:
    """A client that calls a member's methods by name."""

    def __init__(self, member: MemberServer, nursery: trio.Nursery) -> None:
        self.member = member
        self.nursery = nursery
        self._methods = {method.name: method for method in member.methods()}

    def start_call(self, name: str, /, **fields: Any) -> UnaryCall:
        """Start a call without waiting for its response."""
        call = UnaryCall(self.nursery)
        method = self._methods[name]
        handler: Any = method.handler
        try:
            handler(call, method.request(**fields).SerializeToString())
        except RpcError as error:
            call.fail(error)
        return call

    async def call(self, name: str, /, **fields: Any) -> Any:
        """Call a method and return its decoded response, or raise its RpcError."""
        return await self.response(name, self.start_call(name, **fields))

    async def response(self, name: str, call: UnaryCall) -> Any:
        """Wait for a started call and return its decoded response."""
        with trio.fail_after(20):
            return self._methods[name].response.FromString(await call.result())

    async def expect_error(self, name: str, /, **fields: Any) -> RpcError:
        """Call a method that must fail, and return its error."""
        with pytest.raises(RpcError) as caught:
            await self.call(name, **fields)
        return caught.value

    def method(self, name: str) -> Method:
        return self._methods[name]

    async def keys(self) -> list[bytes]:
        return [kv.key for kv in (await self.call("Range", key=b"\0", range_end=b"\0")).kvs]

    async def wait_for_keys(self, count: int) -> list[bytes]:
        """Wait until the store has `count` keys, and return them."""
        with trio.fail_after(20):
            while len(keys := await self.keys()) != count:
                await trio.testing.wait_all_tasks_blocked()
        return keys
