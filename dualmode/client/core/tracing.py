"""The types of the `trace=` hook, through which a program observes calls and adds metadata to them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass


@dataclass
class Call:
    """One attempt at a call, passed to the client's `trace` function.

    `method` is the gRPC path, such as "/etcdserverpb.KV/Put", and `endpoint` is the member's URL. Pairs appended to
    `metadata` are sent with the request. With OpenTelemetry, pass
    `trace=lambda call: tracer.start_as_current_span(call.method)`.
    """

    method: str
    endpoint: str
    metadata: list[tuple[str, str]]


#: Returns the context manager that surrounds an attempt and sees its error. For a stream it surrounds the start.
Trace = Callable[[Call], AbstractContextManager[object]]
