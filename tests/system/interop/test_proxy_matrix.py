"""Proxy features in combination: one workload must give the same results through a proxy as on a direct connection.

The dimensions are proxy options, transports, kinds of user and cluster events. Every pair of values occurs in some
cell. The members and the proxies use mutual TLS on every port.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from typing import Any

import grpc
import httpx
import pytest
from google.protobuf.json_format import MessageToDict, ParseDict

from dualmode.api.descriptors import POOL
from dualmode.api.methods import METHODS
from dualmode.api.protobuf_versions import class_of
from tests.harness.cluster import ROOT_PASSWORD, TIMEOUT_SECONDS, Cluster
from tests.harness.json_client import b64
from tests.harness.secure_cluster import secure_cluster
from tests.harness.servers import Certificates, Server
from tests.harness.websocket import WebSocketClient

pytestmark = [pytest.mark.interop, pytest.mark.slow]

OPTIONS = {
    "limits": ("--max-requests-per-second=100000", "--max-bytes-per-second=1000000000"),
    "read-only": ("--proxy=readonly",),
    "namespace": ("--namespace=ns/",),
    "cache": ("--cache-bytes=1000000",),
    "unshared": ("--share-watches=false",),
    "observed": ("--access-log", "--metrics=extensive"),
    "timeout": ("--proxy-read-timeout=60000",),
    "balanced": ("--endpoint-policy=round-robin",),
    "workers": ("--workers=2",),
}
INCOMPATIBLE = ({"cache", "namespace"}, {"cache", "unshared"})
PROXIES = {
    "proxy": set(),
    "cached": {"cache", "limits", "observed", "timeout", "balanced"},
    "namespaced": {"namespace", "unshared", "limits", "observed", "timeout", "balanced", "workers"},
    "namespaced-shared": {"namespace"},
    "read-only": {"read-only", "cache", "limits", "observed", "timeout", "balanced", "workers"},
    "read-only-namespaced": {"read-only", "namespace", "unshared"},
}
TRANSPORTS = ("grpc", "json", "websocket", "status-page")
EVENTS = ("nothing", "token-expiry", "leader-change", "member-restart")
#: The kinds of user, by the type of token that the members issue.
USERS = {"simple": ("password", "certificate"), "jwt": ("password", "certificate"), "none": ("anonymous",)}
#: Fields that depend on how much was written before.
VOLATILE = {"header", "create_revision", "mod_revision", "ID", "lease", "watch_id"}
PASSWORD = {"name": "alice", "password": "alice-password"}
Message = dict[str, Any]


def comparable(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: comparable(item) for name, item in value.items() if name not in VOLATILE}
    return [comparable(item) for item in value] if isinstance(value, list) else value


class Session:
    """One user's connection to one node. Requests and responses are JSON objects on every transport."""

    def __init__(self, cluster: Cluster, node: Server, transport: str, tls: Certificates | None) -> None:
        self._transport = transport
        self._target = node.target
        self._context = (tls or cluster.tls).client_context()
        self._client = cluster.connect(node, tls)
        self._http = httpx.Client(base_url=f"https://{self._target}", verify=self._context, timeout=TIMEOUT_SECONDS)
        self.token = ""

    def close(self) -> None:
        self._http.close()

    def log_in(self) -> None:
        self.token = ""
        self.token = self.call("etcdserverpb.Auth/Authenticate", PASSWORD)["token"]

    def call(self, method: str, request: Message) -> Message:
        return self.stream(method, request, 1)[0]

    def stream(self, method: str, request: Message, count: int) -> list[Message]:
        """Send one request and return the first `count` responses. An error is returned as its message."""
        exchange = {"grpc": self._over_grpc, "websocket": self._over_websocket}.get(self._transport, self._over_json)
        responses = []
        with closing(exchange(method, request)) as received:
            for response in received:
                responses.append(response.get("result", response))
                if "error" in response or "code" in response:
                    error = response["error"] if isinstance(response.get("error"), dict) else response
                    return [{"error": error["message"]}]
                if len(responses) == count or responses[-1].get("canceled"):
                    break
        return responses

    def http_status(self, method: str, path: str) -> int:
        return self._http.request(method, path, headers={"accept": "text/html", **self._headers()}).status_code

    def _headers(self) -> dict[str, str]:
        return {"authorization": self.token} if self.token else {}

    def _over_grpc(self, method: str, request: Message) -> Any:
        descriptor = POOL.FindMethodByName(method.replace("/", "."))
        message = ParseDict(request, class_of(descriptor.input_type)())
        fields = {described.name: value for described, value in message.ListFields()}
        self._client.token = self.token
        with ExitStack() as stack:
            try:
                if descriptor.server_streaming:
                    responses = self._client.stream(method, fields, keep_open=descriptor.client_streaming)
                    stack.callback(responses.cancel)
                else:
                    responses = [self._client(method, **fields)]
                for response in responses:
                    yield MessageToDict(response, preserving_proto_field_name=True)
            except grpc.RpcError as error:
                yield {"error": {"message": error.details()}}

    def _over_json(self, method: str, request: Message) -> Any:
        with self._http.stream(
            "POST", METHODS[method].json_paths[0], json=request, headers=self._headers()
        ) as response:
            if response.status_code == 501:
                yield {"error": {"message": "dualmode: this proxy is read-only"}}
            yield from map(json.loads, response.iter_lines())

    def _over_websocket(self, method: str, request: Message) -> Any:
        subprotocols = ("Bearer", self.token) if self.token else ()
        path = METHODS[method].json_paths[0]
        with WebSocketClient(self._target, path, subprotocols=subprotocols, tls=self._context) as socket:
            if not socket.is_open and socket.status == 501:
                yield {"error": {"message": "dualmode: this proxy is read-only"}}
            socket.send_json(request)
            while True:
                yield socket.next_json()


CONSTANT, SCRATCH, FORBIDDEN = b64("app/constant"), b64("app/scratch"), b64("other")
ELECTION = b64("app/election")


def read(session: Session) -> Any:
    return session.call("etcdserverpb.KV/Range", {"key": CONSTANT})


def read_serializable(session: Session) -> Any:
    return [session.call("etcdserverpb.KV/Range", {"key": CONSTANT, "serializable": True}) for _ in range(2)]


def read_forbidden(session: Session) -> Any:
    return session.call("etcdserverpb.KV/Range", {"key": FORBIDDEN})


def watch(session: Session) -> Any:
    return session.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": CONSTANT, "start_revision": 1}}, 2)


def observe(session: Session) -> Any:
    return session.call("v3electionpb.Election/Observe", {"name": ELECTION})


def write(session: Session) -> Any:
    return [
        session.call("etcdserverpb.KV/Put", {"key": SCRATCH, "value": b64("v")}),
        session.call("etcdserverpb.KV/DeleteRange", {"key": SCRATCH, "prev_kv": True}),
    ]


def transact(session: Session) -> Any:
    compare = {"key": CONSTANT, "target": "VERSION", "version": 1}
    success = [{"request_put": {"key": SCRATCH}}, {"request_range": {"key": SCRATCH}}]
    return [
        session.call("etcdserverpb.KV/Txn", {"compare": [compare], "success": success}),
        session.call("etcdserverpb.KV/DeleteRange", {"key": SCRATCH}),
    ]


def keep_alive(session: Session) -> Any:
    return session.call("etcdserverpb.Lease/LeaseKeepAlive", {"ID": 1})


def lock(session: Session) -> Any:
    held = session.call("v3lockpb.Lock/Lock", {"name": b64("app/lock"), "lease": 1})
    return [held, session.call("v3lockpb.Lock/Unlock", {"key": held.get("key", "")})]


def show_members(session: Session) -> Any:
    return session.http_status("GET", "/status/members")


def show_watches(session: Session) -> Any:
    return session.http_status("GET", "/status/watches")


def show_page(session: Session) -> Any:
    return [session.http_status("GET", "/"), session.http_status("POST", "/v3/cluster/member/list"), read(session)]


Step = Callable[[Session], Any]


def steps_for(transport: str, options: set[str]) -> list[Step]:
    if transport == "status-page":
        # A namespace hides the pages that describe the whole cluster.
        return [show_page] if "namespace" in options else [show_page, show_members, show_watches]
    reads: list[Step] = [read, watch, read_serializable, observe, read_forbidden]
    return reads if "read-only" in options else [*reads, write, keep_alive, lock, transact]


@dataclass
class Deployment:
    """A cluster with one type of token, and every proxy of the matrix in front of it."""

    tokens: str
    cluster: Cluster
    alice: Certificates
    direct_results: dict[tuple[str, Step], Any] = field(default_factory=dict)

    def session(self, node: Server, transport: str, user: str) -> closing[Session]:
        session = Session(self.cluster, node, transport, self.alice if user == "certificate" else None)
        if user == "password":
            session.log_in()
        return closing(session)

    def expected(self, transport: str, user: str, steps: list[Step]) -> list[Any]:
        """Run `steps` at a member. Its JSON gateway takes no certificate users, so they log in with the password."""
        if missing := [step for step in steps if (transport, step) not in self.direct_results]:
            with self.session(
                self.cluster.server("leader"), transport, "password" if user != "anonymous" else user
            ) as direct:
                self.direct_results |= {(transport, step): comparable(step(direct)) for step in missing}
        return [self.direct_results[transport, step] for step in steps]

    def watch(self, proxy: Server, stack: ExitStack) -> Any:
        """Open a watch that must survive every event. A client with a password would have to log in again itself."""
        client = self.cluster.connect(proxy, None if self.tokens == "none" else self.alice)
        create = {"create_request": {"key": b"app/events"}}
        responses = client.stream("etcdserverpb.Watch/Watch", create, timeout_seconds=300)
        stack.callback(responses.cancel)
        assert next(responses).created
        return responses

    def as_root(self, member: Server) -> Any:
        client = self.cluster.connect(member)
        return client if self.tokens == "none" else client.log_in("root", ROOT_PASSWORD)

    def expire_tokens(self) -> None:
        """Set the password again, which invalidates tokens as expiry does but independently of timing."""
        root = self.cluster.root
        if self.tokens != "none":
            root.log_in("root", ROOT_PASSWORD)
        root.UserChangePassword(**PASSWORD)
        for member in self.cluster.members.values():
            assert self.cluster.http.get(f"{member.url}/health").status_code == 200

    def cause(self, event: str) -> None:
        """Cause `event` and wait until every member has applied it and has a leader."""
        members = [member.server for member in self.cluster.members.values()]
        if event == "token-expiry":
            self.expire_tokens()
        elif event == "leader-change":
            roots = [self.as_root(member) for member in members]
            statuses = [root.Status() for root in roots]
            ids = [status.header.member_id for status in statuses]
            leader = ids.index(statuses[0].leader)
            roots[leader]("etcdserverpb.Maintenance/MoveLeader", targetID=ids[leader - 1])
        elif event == "member-restart":
            for member in members:
                member.process.stop()
                member.process.start()
        for member in members:
            member.process.wait_ready()  # /health makes a linearizable read
        for proxy in self.cluster.proxies.values():
            proxy.process.wait_ready()


@pytest.fixture(scope="module", params=USERS)
def deployment(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    directory = tmp_path_factory.mktemp("matrix")
    (directory / "users").write_text("alice:alice-password\n")
    (directory / "jwt.key").write_text("a secret of at least thirty-two bytes")
    token_flags = [f"--auth-token=jwt,sign-method=HS256,priv-key={directory / 'jwt.key'}"] * (request.param == "jwt")

    def flags(name: str) -> list[str]:
        if name not in PROXIES:
            return [*token_flags, "--unsafe-no-fsync", "--election-timeout=2000"]
        return [f"--user-credentials={directory / 'users'}", *(f for option in PROXIES[name] for f in OPTIONS[option])]

    with secure_cluster(directory, flags) as cluster:
        for name in PROXIES.keys() - {"proxy"}:
            cluster.launch_proxy(name, flags=flags(name))
        cluster.root.LeaseGrant(ID=1, TTL=3600)
        for prefix in (b"app/", b"ns/app/"):
            cluster.root.Put(key=prefix + b"constant", value=b"1")
            cluster.root("v3electionpb.Election/Campaign", name=prefix + b"election", lease=1, value=b"me")
        cluster.add_user("alice", b"app/", b"ns/app/")
        deployment = Deployment(request.param, cluster, cluster.tls.for_user("alice"))
        if request.param == "none":
            cluster.connect(cluster.server("leader")).log_in("root", ROOT_PASSWORD)("etcdserverpb.Auth/AuthDisable")
        deployment.cause("nothing")
        yield deployment


def cells(tokens: str, event: str) -> Iterator[tuple[str, str, str]]:
    """Yield (proxy, user, transport) for one event. The transport rotates, so that each meets every other value."""
    for (proxy_number, proxy), (user_number, user) in itertools.product(enumerate(PROXIES), enumerate(USERS[tokens])):
        rotation = proxy_number + user_number + EVENTS.index(event) + list(USERS).index(tokens)
        yield proxy, user, TRANSPORTS[rotation % len(TRANSPORTS)]


def test_the_test_matrix_covers_every_compatible_pair_of_option_user_transport_and_event() -> None:
    """`cells` picks the combinations that the proxy tests run. Any two values must occur together in one of them."""
    rows = [
        {*PROXIES[proxy], f"{tokens}-{user}", transport, event}
        for tokens, event in itertools.product(USERS, EVENTS)
        for proxy, user, transport in cells(tokens, event)
    ]
    users = [f"{tokens}-{user}" for tokens in USERS for user in USERS[tokens]]
    dimensions = [*([option] for option in OPTIONS), users, TRANSPORTS, EVENTS]
    pairs = [{*pair} for two in itertools.combinations(dimensions, 2) for pair in itertools.product(*two)]
    assert [pair for pair in pairs if not any(pair <= row for row in rows)] == list(INCOMPATIBLE)


@pytest.mark.full
@pytest.mark.parametrize("event", EVENTS)
def test_a_proxy_behaves_like_a_direct_connection(deployment: Deployment, event: str) -> None:
    """After `event`, such as a leader change or a token expiry, open watches on each proxy still deliver events.

    Each combination of proxy options, user and transport then gets the same results as directly from a member.
    """
    with ExitStack() as stack:
        sessions = {
            (proxy, user, transport): stack.enter_context(
                deployment.session(deployment.cluster.proxies[proxy], transport, user)
            )
            for proxy, user, transport in cells(deployment.tokens, event)
        }
        for session in sessions.values():
            assert "kvs" in read(session)  # the proxy now holds a token and a connection from before the event
        watches = {name: deployment.watch(proxy, stack) for name, proxy in deployment.cluster.proxies.items()}
        deployment.cause(event)
        root = deployment.as_root(deployment.cluster.server("leader"))
        for key in (b"app/events", b"ns/app/events"):
            root.Put(key=key, value=event.encode())
        for name, responses in watches.items():
            assert [change.kv.value.decode() for change in next(responses).events] == [event], name
        for (proxy, user, transport), session in sessions.items():
            if user == "password" and event == "token-expiry":
                assert "error" in read(session), (proxy, transport)
            if user == "password" and event in ("token-expiry", "member-restart"):
                session.log_in()
            steps = steps_for(transport, PROXIES[proxy])
            results = [comparable(step(session)) for step in steps]
            assert results == deployment.expected(transport, user, steps), (proxy, user, transport)
            if "read-only" in PROXIES[proxy]:
                assert write(session) == [{"error": "dualmode: this proxy is read-only"}] * 2


@pytest.mark.full
@pytest.mark.parametrize("deployment", ["simple", "jwt"], indirect=True, scope="module")
@pytest.mark.parametrize("transport", TRANSPORTS)
def test_every_kind_of_call_replaces_the_expired_token_of_a_certificate_user(
    deployment: Deployment, transport: str
) -> None:
    """The proxy logs in on behalf of a user that presents a client certificate.

    Tokens expire before each step (one kind of call), which must still give the same result as at a member.
    """
    user = "certificate"
    for proxy in ("proxy", "namespaced-shared"):
        steps = steps_for(transport, PROXIES[proxy])
        expected = deployment.expected(transport, user, steps)
        with deployment.session(deployment.cluster.proxies[proxy], transport, user) as session:
            for step, result in zip(steps, expected, strict=True):
                read(session)
                deployment.expire_tokens()
                assert comparable(step(session)) == result, (proxy, step.__name__)
