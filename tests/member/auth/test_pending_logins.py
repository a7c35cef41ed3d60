"""A stream with a simple token waits until the member has applied the token's login."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from dualmode.api import etcdserverpb
from dualmode.member.auth.method_rules import after_pending_login
from dualmode.rpc.calls import Kind, Method


@pytest.mark.parametrize(
    ("token", "user", "steps"),
    [
        ("a" * 16 + ".10", "", ["catch up", "serve"]),
        ("a" * 16 + ".9", "", ["serve"]),
        ("a" * 16 + ".10", "alice", ["serve"]),
        ("header.claims.signature", "", ["serve"]),
        (None, "", ["serve"]),
    ],
)
async def test_only_an_unknown_token_from_beyond_the_applied_index_waits(
    token: str | None, user: str, steps: list[str]
) -> None:
    done = []

    async def catch_up() -> None:
        done.append("catch up")

    async def serve(stream: Any) -> None:
        done.append("serve")

    access: Any = SimpleNamespace(is_on=True, name_of=lambda call: user)
    watch = Method(
        "etcdserverpb.Watch", "Watch", Kind.BIDI, etcdserverpb.WatchRequest, etcdserverpb.WatchResponse, serve
    )
    handler: Any = after_pending_login(watch, access, lambda: 10, catch_up).handler
    await handler(SimpleNamespace(metadata=SimpleNamespace(token=token)))
    assert done == steps
