"""Which calls --await-restore refuses, and until when."""

from types import SimpleNamespace

import pytest

from dualmode.errors import RpcError
from dualmode.member.restore.awaiting import RestoreGate
from dualmode.rpc.calls import Kind, Method
from dualmode.runtime.conditions import Problem


@pytest.mark.parametrize("is_enabled", [False, True])
@pytest.mark.parametrize(
    ("service", "name", "kind", "concerns_data"),
    [
        ("etcdserverpb.KV", "Put", Kind.UNARY, True),
        ("etcdserverpb.Watch", "Watch", Kind.BIDI, True),
        ("etcdserverpb.Maintenance", "Snapshot", Kind.SERVER_STREAM, True),
        ("etcdserverpb.Maintenance", "Status", Kind.UNARY, False),
        ("etcdserverpb.Auth", "Authenticate", Kind.UNARY, False),
        ("etcdserverpb.Cluster", "MemberAdd", Kind.UNARY, False),
    ],
)
async def test_a_call_that_concerns_the_data_is_served_only_after_the_restore(
    service, name, kind, concerns_data, is_enabled
):
    store, served = SimpleNamespace(revision=1), []
    arguments = ("call", b"request") if kind is Kind.UNARY else ("stream",)

    def unary(*received):
        served.append(received)

    async def stream(*received):
        served.append(received)

    method = Method(service, name, kind, None, None, unary if kind is Kind.UNARY else stream)
    handler = RestoreGate(store, is_enabled).guarded(method).handler

    async def call():
        result = handler(*arguments)
        if kind is not Kind.UNARY:
            await result

    if is_enabled and concerns_data:
        with pytest.raises(RpcError, match="waits for `dualmode restore"):
            await call()
        assert not served
        store.revision = 2
    await call()
    assert served == [arguments]


@pytest.mark.parametrize(
    ("is_enabled", "revision", "expected"), [(True, 1, [Problem.AWAITING_RESTORE]), (True, 2, []), (False, 1, [])]
)
def test_the_wait_is_reported_while_it_lasts(is_enabled, revision, expected):
    gate = RestoreGate(SimpleNamespace(revision=revision), is_enabled)
    assert [one.problem for one in gate.conditions(0)] == expected
