"""A call with a simple token waits until the member has applied the token's login."""

from types import SimpleNamespace

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.auth.method_rules import after_pending_login
from dualmode.rpc.calls import Kind, Method

pytestmark = pytest.mark.plain  # Compiled code rejects the fake `Access`.

PENDING = "a" * 16 + ".10"


def wrapped(kind: Kind, serve, user: str, when_readable):
    access = SimpleNamespace(is_on=True, name_of=lambda call: user)
    method = Method("etcdserverpb.KV", "Put", kind, pb.PutRequest, pb.PutResponse, serve)

    async def wait_until_readable():
        when_readable(lambda: None, None)

    pending = SimpleNamespace(when_readable=when_readable, wait_until_readable=wait_until_readable)
    return after_pending_login(method, access, lambda: 10, pending).handler


def call_with(token: str | None):
    return SimpleNamespace(metadata=SimpleNamespace(token=token), is_awaited=True, on_disconnect=lambda callback: None)


@pytest.mark.parametrize("kind", [Kind.UNARY, Kind.BIDI])
@pytest.mark.parametrize(
    ("token", "user", "steps"),
    [
        (PENDING, "", ["catch up", "serve"]),
        ("a" * 16 + ".9", "", ["serve"]),
        (PENDING, "alice", ["serve"]),
        ("header.claims.signature", "", ["serve"]),
        (None, "", ["serve"]),
    ],
)
async def test_only_an_unknown_token_from_beyond_the_applied_index_waits(kind, token, user, steps):
    done = []

    def when_readable(respond, reply):
        done.append("catch up")
        respond()

    async def serve_stream(stream):
        done.append("serve")

    if kind is Kind.UNARY:
        wrapped(kind, lambda call, message: done.append("serve"), user, when_readable)(call_with(token), b"")
    else:
        await wrapped(kind, serve_stream, user, when_readable)(call_with(token))
    assert done == steps


def test_a_call_that_has_ended_while_it_waited_is_not_served():
    served, waiting, call = [], [], call_with(PENDING)
    wrapped(Kind.UNARY, lambda *_: served.append(call), "", lambda respond, _: waiting.append(respond))(call, b"")
    call.is_awaited = False
    waiting.pop()()
    assert not served
