"""A call with a simple token waits until the member has applied the token's login."""

from types import SimpleNamespace

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.auth.method_rules import after_pending_login
from dualmode.rpc.calls import Kind, Method

pytestmark = pytest.mark.plain  # Compiled code rejects the fake `Access`.

PENDING_TOKEN = "a" * 16 + ".10"


def wrap_handler(kind: Kind, serve, user: str, when_readable):
    access = SimpleNamespace(is_on=True, name_of=lambda call: user)
    method = Method("etcdserverpb.KV", "Put", kind, pb.PutRequest, pb.PutResponse, serve)

    async def wait_until_readable():
        when_readable(lambda: None, None)

    pending = SimpleNamespace(when_readable=when_readable, wait_until_readable=wait_until_readable)
    return after_pending_login(method, access, lambda: 10, pending).handler


def call_with_token(token: str | None):
    return SimpleNamespace(metadata=SimpleNamespace(token=token), is_awaited=True, on_disconnect=lambda callback: None)


@pytest.mark.parametrize("kind", [Kind.UNARY, Kind.BIDI])
@pytest.mark.parametrize(
    ("token", "user", "expected_steps"),
    [
        (PENDING_TOKEN, "", ["catch up", "serve"]),
        ("a" * 16 + ".9", "", ["serve"]),
        (PENDING_TOKEN, "alice", ["serve"]),
        ("header.claims.signature", "", ["serve"]),
        (None, "", ["serve"]),
    ],
)
async def test_only_an_unknown_token_from_beyond_the_applied_index_waits(kind, token, user, expected_steps):
    """A simple token ends with a log index, and 10 is applied. An empty `user` means that the token is unknown."""
    recorded = []

    def when_readable(respond, reply):
        recorded.append("catch up")
        respond()

    async def serve_stream(stream):
        recorded.append("serve")

    if kind is Kind.UNARY:
        wrap_handler(kind, lambda call, message: recorded.append("serve"), user, when_readable)(
            call_with_token(token), b""
        )
    else:
        await wrap_handler(kind, serve_stream, user, when_readable)(call_with_token(token))
    assert recorded == expected_steps


def test_a_call_abandoned_while_waiting_for_its_login_to_be_applied_is_not_served():
    """The token comes from a log entry that this member has not applied yet, so the handler is deferred."""
    served, waiting, call = [], [], call_with_token(PENDING_TOKEN)
    wrap_handler(Kind.UNARY, lambda *_: served.append(call), "", lambda respond, _: waiting.append(respond))(call, b"")
    call.is_awaited = False  # the client gives up
    waiting.pop()()  # the member catches up and resumes the call
    assert not served
