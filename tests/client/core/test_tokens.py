"""A client replaces a token that etcd neither accepts nor refuses."""

import shutil
from contextlib import ExitStack, nullcontext, suppress

import pytest

import dualmode
from dualmode import errors
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.endpoints import servers_of
from dualmode.client.core.link import finish
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.client.status import CallError
from dualmode.embed.member import wait_until
from tests.client.authentication import enable_authentication
from tests.harness.servers import start_etcd

pytestmark = pytest.mark.slow


def _watch(client):
    client.watch("key").close()


def _register(client):
    with client.register("web", "up", timeout=20):
        pass


def _lead(client):
    with client.lead("election", "a", lambda held: held.wait_lost()) as loop:
        wait_until(lambda: loop.is_leading, 20, "it leads")


@pytest.mark.full
def test_clients_return_after_etcd_has_lost_the_log_index_in_their_tokens(tmp_path):
    """A restored etcd holds each call until its log reaches that index."""
    uses = [lambda client: client.get("key"), lambda client: client.put("key", "new"), _watch, _register, _lead]
    with start_etcd(tmp_path, flags=("--bcrypt-cost=4", "--unsafe-no-fsync")) as server, ExitStack() as stack:

        def logged_in(**options):
            client = stack.enter_context(dualmode.Client(server.url, user="root", password="secret", **options))
            wait_until(lambda: client.count("") >= 0, 20, "it logs in")
            return client

        with dualmode.Client(server.url) as client:
            enable_authentication(client)
        server.stop()
        saved = shutil.copytree(server.data_directory, tmp_path / "saved")
        server.start()
        writer = logged_in()
        for _ in range(200):  # more than the later logins and writes add
            writer.put("key", "old")
        clients = [logged_in(timeout=1) for _ in uses]
        events = logged_in(timeout=2).watch("key")
        server.kill()
        shutil.rmtree(server.data_directory)
        saved.rename(server.data_directory)
        server.start()

        with pytest.raises(dualmode.CompactedError):
            events.next(20)
        for use, client in zip(uses, clients, strict=True):
            wait_until(lambda use=use, client=client: use(client) or True, 20, "the client works")


def test_timeouts_cause_few_logins_and_a_failed_one_keeps_the_token():
    methods, failures = [], {}

    def trace(call):
        methods.append(method := call.method.rpartition("/")[2])
        if method in failures:
            raise dualmode.EtcdError(*failures[method])
        return nullcontext()

    with dualmode.Member(bcrypt_cost=4) as member:
        with member.client() as client:
            enable_authentication(client)
        with member.client(user="root", password="secret", trace=trace) as client:
            client.put("key", "value")
            methods.clear()
            failures["Put"] = failures["Authenticate"] = dualmode.Code.DEADLINE_EXCEEDED, "context deadline exceeded"
            for _ in range(3):
                with suppress(dualmode.EtcdError):
                    client.put("key", "other")
                assert client.get("key").text == "value"
    assert methods == ["Put", "Authenticate", "Range", "Put", "Range", "Put", "Range"]


def test_a_timeout_during_a_login_starts_no_other_and_a_changed_password_is_raised():
    logins, refusal = [], None

    def trace(call):
        if call.method.endswith("Put"):
            raise dualmode.EtcdError(dualmode.Code.DEADLINE_EXCEEDED, "context deadline exceeded")
        if call.method.endswith("Authenticate") and refusal:
            logins.append(call)
            if len(logins) == 1:  # As another thread would, while this login is in progress.
                with suppress(dualmode.EtcdError):
                    client.put("key", "value")
                client.get("key")
                assert len(logins) == 1
            raise refusal
        return nullcontext()

    with dualmode.Member(bcrypt_cost=4) as member:
        with member.client() as client:
            enable_authentication(client)
        with member.client(user="root", password="secret", trace=trace) as client:
            client.get("key")
            refusal = dualmode.EtcdError(errors.AUTH_FAILED.code, errors.AUTH_FAILED.message)
            with suppress(dualmode.EtcdError):
                client.put("key", "value")
            with pytest.raises(dualmode.EtcdError, match="authentication failed"):
                client.get("key")


@pytest.mark.parametrize(("token", "attempts"), [("", 3), ("obtained elsewhere", 1)])
def test_a_write_by_certificate_is_repeated_after_a_change_of_users(token: str, attempts: int) -> None:
    calls = []

    class Link(BlockingLink):
        async def unary(self, *arguments):
            calls.append(arguments)
            if len(calls) < 3:
                raise CallError(errors.AUTH_OLD_REVISION.code, errors.AUTH_OLD_REVISION.message)
            return b""

    cluster = Cluster(Link(), servers_of(("localhost:1",), "", "", "", "", False), "", "", 60, token)
    with suppress(CallError):
        finish(cluster.call_raw("/etcdserverpb.KV/Put", b""))
    assert len(calls) == attempts
