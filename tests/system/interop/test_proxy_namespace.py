"""A namespaced proxy in front of etcd and dualmode, compared with `etcd grpc-proxy --namespace`."""

from __future__ import annotations

import json
import re
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
import pytest

from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import RequestFeed, connect
from tests.harness.json_client import b64, post
from tests.harness.servers import ETCDCTL, Server, start_dualmode, start_etcd, start_proxy
from tests.system.interop.etcd_proxy import NAMESPACE, start_etcd_proxy

pytestmark = pytest.mark.interop

#: Keys outside the namespace, including adjacent keys and the prefix itself.
FOREIGN = ("a", "team", "team.", "team0", "z")
TIMEOUT_SECONDS = 20.0
NO_FSYNC = ("--unsafe-no-fsync",)


@dataclass
class Namespace:
    """A proxy with a namespace, and the member behind it."""

    proxy: Server
    member: Server

    def ctl(self, *arguments: str, stdin: str = "") -> str:
        return ctl(self.proxy, *arguments, stdin=stdin)


def ctl(server: Server, *arguments: str, stdin: str = "") -> str:
    """Return etcdctl's output without log lines."""
    command = [str(ETCDCTL), f"--endpoints={server.url}", *arguments]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=30, check=False)
    return result.stdout + "".join(line for line in result.stderr.splitlines(True) if not line.startswith("{"))


@pytest.fixture(scope="module")
def etcd_namespace(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Namespace]:
    directory = tmp_path_factory.mktemp("etcd-proxy")
    with ExitStack() as stack:
        member = stack.enter_context(start_etcd(directory, flags=NO_FSYNC))
        yield Namespace(stack.enter_context(start_etcd_proxy(directory, member)), member)


@pytest.fixture(scope="module", params=["etcd", "etcd, no sharing", "dualmode"])
def shared_namespace(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Namespace]:
    directory = tmp_path_factory.mktemp("dualmode-proxy")
    start = start_dualmode if request.param == "dualmode" else start_etcd
    flags = (f"--namespace={NAMESPACE}", *(("--share-watches=false",) if "no sharing" in request.param else ()))
    with ExitStack() as stack:
        member = stack.enter_context(start(directory, flags=NO_FSYNC))
        yield Namespace(stack.enter_context(start_proxy(directory, member.url, flags=flags)), member)


@pytest.fixture
def namespace(shared_namespace: Namespace) -> Namespace:
    """An empty namespace, surrounded by foreign keys."""
    reset(shared_namespace)
    return shared_namespace


def reset(namespace: Namespace) -> None:
    """Delete all keys of the member, and put the foreign ones."""
    with connect(namespace.member) as client:
        client.DeleteRange(key=b"\0", range_end=b"\0")
        for key in FOREIGN:
            client.Put(key=key.encode(), value=b"foreign")


def keys_at_member(namespace: Namespace) -> list[str]:
    """Return the member's keys without the foreign ones, which must all still exist."""
    with connect(namespace.member) as client:
        keys = [kv.key.decode() for kv in client.Range(key=b"\0", range_end=b"\0").kvs]
    assert set(FOREIGN) <= set(keys)
    return [key for key in keys if key not in FOREIGN]


# --- etcdctl ---------------------------------------------------------------------------------------------------

COMMANDS = [
    ("put", "a", "1"),
    ("put", "b", "2"),
    ("put", "b1", "3"),
    ("put", "team/x", "4"),
    ("get", "a"),
    ("get", "b", "--prefix"),
    ("get", "", "--prefix", "--keys-only"),
    ("get", "b", "--from-key"),
    ("get", "", "--from-key", "--keys-only"),
    ("get", "a", "b1"),
    ("get", "team0"),
    ("put", "a", "5", "--prev-kv"),
    ("del", "b", "--prefix", "--prev-kv"),
    ("del", "team", "--prev-kv"),
    ("put", "", "1"),
    ("role", "add", "r"),
    ("role", "grant-permission", "r", "readwrite", "k", "--prefix"),
    ("role", "grant-permission", "r", "read", "one"),
    ("role", "revoke-permission", "r", "one"),
    ("role", "delete", "r"),
    ("del", "", "--prefix", "--prev-kv"),
    ("del", "", "--from-key"),
]


@pytest.mark.full
def test_command_output_matches_etcds_proxy(namespace: Namespace, etcd_namespace: Namespace) -> None:
    """`dualmode proxy --namespace` and `etcd grpc-proxy --namespace` give etcdctl the same output.

    The commands leave no keys behind, and keys outside the namespace still exist.
    """
    reset(etcd_namespace)
    for command in COMMANDS:
        assert namespace.ctl(*command) == etcd_namespace.ctl(*command), command
    assert keys_at_member(namespace) == []


def test_keys_are_under_the_prefix_at_the_member_and_nowhere_else(namespace: Namespace) -> None:
    """The proxy's namespace is "team/". `keys_at_member` omits the outside keys that the fixture stored."""
    for key in ("a", "team", "team/", "team0", "z"):
        assert namespace.ctl("put", key, "inside") == "OK\n"
    assert keys_at_member(namespace) == [f"team/{key}" for key in ("a", "team", "team/", "team0", "z")]
    assert namespace.ctl("get", "", "--prefix", "--keys-only").split() == ["a", "team", "team/", "team0", "z"]


def test_a_transaction_matches_etcds_proxy(namespace: Namespace, etcd_namespace: Namespace) -> None:
    reset(etcd_namespace)
    transaction = (
        'value("a") = "1"\nver("z") = "0"\n\nput a 2 --prev-kv\nget a z\ndel b --prev-kv\n\nput a 3\nget a\n\n'
    )
    for _ in range(2):
        for target in (namespace, etcd_namespace):
            target.ctl("put", "a", "1")
            target.ctl("put", "b", "4")
        assert namespace.ctl("txn", stdin=transaction) == etcd_namespace.ctl("txn", stdin=transaction)
    assert namespace.ctl("get", "", "--prefix") == "a\n2\n"


def test_a_transaction_that_puts_a_key_and_deletes_all_keys_is_refused(
    namespace: Namespace, etcd_namespace: Namespace
) -> None:
    """etcd's duplicate check ignores an open-ended range, but within a namespace "all keys" has an end."""
    reset(etcd_namespace)
    transaction = '\nput a 1\ndel --prefix ""\n\n\n'
    assert "duplicate key" in namespace.ctl("txn", stdin=transaction)
    assert namespace.ctl("txn", stdin=transaction) == etcd_namespace.ctl("txn", stdin=transaction)


def test_a_lease_lists_only_its_keys_within_the_namespace(namespace: Namespace) -> None:
    """`namespace.ctl` goes through the proxy. Key z is put directly at the member, outside the namespace."""
    lease = re.findall(r"lease (\w+) granted", namespace.ctl("lease", "grant", "60"))[0]
    namespace.ctl("put", "mine", "1", f"--lease={lease}")
    ctl(namespace.member, "put", "z", "1", f"--lease={lease}")
    assert namespace.ctl("lease", "timetolive", lease, "--keys").endswith("attached keys([mine])\n")
    assert f"lease {lease} keepalived with TTL(60)" in namespace.ctl("lease", "keep-alive", "--once", lease)
    namespace.ctl("lease", "revoke", lease)
    assert namespace.ctl("get", "mine") == ""


def test_a_role_shows_only_permissions_within_the_namespace(namespace: Namespace) -> None:
    """The proxy's namespace is "team/". The permission for z is granted directly at the member, outside of it.

    Through the proxy, "all keys" is stored as [team/, team0) and shown as an open-ended range.
    """
    namespace.ctl("role", "add", "mixed")
    ctl(namespace.member, "role", "grant-permission", "mixed", "readwrite", "z")
    namespace.ctl("role", "grant-permission", "mixed", "readwrite", "", "--prefix")
    namespace.ctl("role", "grant-permission", "mixed", "read", "one")
    shown = namespace.ctl("role", "get", "mixed")
    assert "one" in shown
    assert "<open ended>" in shown
    assert "z" not in shown
    assert "team" not in shown
    assert "[team/, team0)" in ctl(namespace.member, "role", "get", "mixed").replace("\0", "")
    namespace.ctl("role", "revoke-permission", "mixed", "", "--prefix")
    assert "open ended" not in namespace.ctl("role", "get", "mixed")
    namespace.ctl("role", "delete", "mixed")


def test_a_snapshot_is_refused(namespace: Namespace, tmp_path: Path) -> None:
    """A snapshot would expose the keys outside the proxy's namespace."""
    assert "a snapshot contains all keys" in namespace.ctl("snapshot", "save", str(tmp_path / "s"))


def test_calls_without_keys_pass_through_to_the_member(namespace: Namespace) -> None:
    members = ctl(namespace.member, "member", "list")
    assert namespace.ctl("member", "list") == members.replace(namespace.member.url, namespace.proxy.url)
    assert "is healthy" in namespace.ctl("endpoint", "health")
    assert namespace.ctl("user", "add", "u", "--no-password") == "User u created\n"
    assert ctl(namespace.member, "user", "list") == "u\n"
    namespace.ctl("user", "delete", "u")


def test_etcdctl_lock_and_elect_store_their_keys_in_the_namespace(namespace: Namespace) -> None:
    list_lock_keys = (str(ETCDCTL), f"--endpoints={namespace.member.url}", "get", "team/l/", "--prefix", "--keys-only")
    assert namespace.ctl("lock", "l", "--", *list_lock_keys).startswith("team/l/")
    with subprocess.Popen(
        [str(ETCDCTL), f"--endpoints={namespace.proxy.url}", "elect", "e", "me"], stdout=subprocess.PIPE, text=True
    ) as elect:
        assert elect.stdout is not None
        assert [elect.stdout.readline()[:2], elect.stdout.readline()] == ["e/", "me\n"]
        assert keys_at_member(namespace)[0].startswith("team/e/")
        elect.terminate()


# --- gRPC ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "range_end", "expected_keys"),
    [
        (b"w", b"", [b"w"]),
        (b"w", b"x", [b"w", b"w1"]),
        (b"w", b"\0", [b"w", b"w1", b"x"]),
        (b"\0", b"\0", [b"b", b"w", b"w1", b"x"]),
        (b"", b"\0", [b"b", b"w", b"w1", b"x"]),
    ],
)
def test_a_watch_receives_only_events_within_the_namespace(
    namespace: Namespace, key: bytes, range_end: bytes, expected_keys: list[bytes]
) -> None:
    """Two clients watch the same range while keys outside the namespace change too."""
    with connect(namespace.proxy) as first, connect(namespace.proxy) as second, connect(namespace.member) as outside:
        feeds = [RequestFeed(), RequestFeed()]
        streams = [
            client.watch(feed, timeout=TIMEOUT_SECONDS) for client, feed in zip((first, second), feeds, strict=True)
        ]
        for feed, stream in zip(feeds, streams, strict=True):
            feed.send(pb.WatchRequest(create_request={"key": key, "range_end": range_end, "prev_kv": True}))
            assert next(stream).created
        for name in (b"b", b"w", b"w1", b"x"):
            first.Put(key=name, value=b"1")
            outside.Put(key=name, value=b"foreign")
        first.Put(key=expected_keys[-1], value=b"2")
        for stream in streams:
            events: list[Any] = []
            while len(events) <= len(expected_keys):
                events += next(stream).events
            assert [event.kv.key for event in events] == [*expected_keys, expected_keys[-1]]
            assert events[-1].prev_kv.key == expected_keys[-1]
            assert events[-1].prev_kv.value == b"1"
        for feed in feeds:
            feed.close()
        for name in (b"b", b"w", b"w1", b"x"):
            outside.DeleteRange(key=name)


def test_the_lock_service_stays_within_the_namespace(namespace: Namespace) -> None:
    with connect(namespace.proxy) as client:
        held = client("v3lockpb.Lock/Lock", name=b"l")
        assert held.key.startswith(b"l/")
        assert keys_at_member(namespace) == ["team/" + held.key.decode()]
        client("v3lockpb.Lock/Unlock", key=held.key)
        assert keys_at_member(namespace) == []


def test_the_election_service_stays_within_the_namespace(namespace: Namespace) -> None:
    service = "v3electionpb.Election"
    with connect(namespace.proxy) as client:
        leader = client(f"{service}/Campaign", name=b"e", value=b"1").leader
        assert leader.name == b"e"
        assert leader.key.startswith(b"e/")
        assert keys_at_member(namespace) == ["team/" + leader.key.decode()]
        client(f"{service}/Proclaim", leader=leader, value=b"2")
        found = client(f"{service}/Leader", name=b"e").kv
        assert (found.key, found.value) == (leader.key, b"2")
        observer = client.stream(f"{service}/Observe", {"name": b"e"}, keep_open=False)
        assert next(observer).kv.key == leader.key
        observer.cancel()
        client(f"{service}/Resign", leader=leader)
        assert keys_at_member(namespace) == []


def test_an_unknown_method_is_refused(namespace: Namespace) -> None:
    with connect(namespace.proxy) as client, pytest.raises(grpc.RpcError) as raised:
        client.channel.unary_unary("/etcdserverpb.KV/RangeBackwards")(
            pb.RangeRequest(key=b"a").SerializeToString(), timeout=TIMEOUT_SECONDS
        )
    assert raised.value.code() is grpc.StatusCode.UNIMPLEMENTED  # type: ignore[attr-defined]


# --- JSON ------------------------------------------------------------------------------------------------------


def test_json_requests_stay_within_the_namespace(namespace: Namespace) -> None:
    """The proxy adds the prefix "team/" to keys and strips it from responses. It refuses snapshots (403)."""
    for prefix in ("/v3", "/v3beta", "/v3alpha"):
        assert post(namespace.proxy, f"{prefix}/kv/put", {"key": b64("j"), "value": b64("1")})[0] == 200
        found = post(namespace.proxy, f"{prefix}/kv/range", {"key": b64("\0"), "range_end": b64("\0")})[1]
        assert [kv["key"] for kv in found["kvs"]] == [b64("j")]
    assert keys_at_member(namespace) == ["team/j"]
    get = {"request_range": {"key": b64("j"), "range_end": b64("k")}}
    response = post(namespace.proxy, "/v3/kv/txn", {"compare": [{"key": b64("j"), "version": "3"}], "success": [get]})[
        1
    ]
    assert response["succeeded"]
    assert response["responses"][0]["response_range"]["kvs"][0]["key"] == b64("j")
    assert post(namespace.proxy, "/v3/kv/put", {"value": b64("1")})[0] == 400
    assert post(namespace.proxy, "/v3/maintenance/snapshot", {})[0] == 403
    assert post(namespace.proxy, "/v3/kv/nothing", {})[0] == 404
    assert post(namespace.proxy, "/v3/maintenance/status", {})[1]["version"]


def test_a_json_watch_receives_keys_without_the_prefix(namespace: Namespace) -> None:
    with connect(namespace.proxy) as client:
        revision = client.Put(key=b"j", value=b"1").header.revision
    create = {"create_request": {"key": b64("j"), "start_revision": str(revision)}}
    request = urllib.request.Request(namespace.proxy.url + "/v3/watch", json.dumps(create).encode())
    with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
        assert json.loads(response.readline())["result"]["created"]
        (event,) = json.loads(response.readline())["result"]["events"]
    assert event["kv"]["key"] == b64("j")


# --- Combined with other options --------------------------------------------------------------------------------


def test_a_read_only_namespace_serves_reads_and_refuses_writes(namespace: Namespace, tmp_path: Path) -> None:
    namespace.ctl("put", "a", "1")
    with start_proxy(tmp_path, namespace.member.url, flags=(f"--namespace={NAMESPACE}", "--proxy=readonly")) as proxy:
        read_only = Namespace(proxy, namespace.member)
        assert read_only.ctl("get", "", "--prefix") == "a\n1\n"
        assert "read-only" in read_only.ctl("put", "a", "2")
        assert read_only.ctl("txn", stdin='ver("a") > "0"\n\nget a\n\n\n').split() == ["SUCCESS", "a", "1"]
        assert "read-only" in read_only.ctl("txn", stdin="\nput a 2\n\n\n")
        assert "snapshot" in read_only.ctl("snapshot", "save", str(tmp_path / "s"))
        assert post(read_only.proxy, "/v3/kv/range", {"key": b64("a")})[1]["kvs"][0]["key"] == b64("a")
        request = urllib.request.Request(proxy.url + "/v3/kv/put", json.dumps({"key": b64("a")}).encode())
        with pytest.raises(urllib.error.HTTPError, match="501"):
            urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS)
    assert namespace.ctl("get", "a") == "a\n1\n"


def test_user_permissions_apply(tmp_path: Path) -> None:
    """The client's token is forwarded, over both gRPC and JSON."""
    with (
        start_etcd(tmp_path) as member,
        start_proxy(tmp_path, member.url, flags=(f"--namespace={NAMESPACE}",)) as proxy,
    ):
        namespace = Namespace(proxy, member)
        for command in (
            ("user", "add", "root:r"),
            ("user", "grant-role", "root", "root"),
            ("user", "add", "u:p"),
            ("role", "add", "reader"),
            ("role", "grant-permission", "reader", "read", "mine/", "--prefix"),
            ("user", "grant-role", "u", "reader"),
            ("put", "mine/a", "1"),
            ("put", "other", "2"),
            ("auth", "enable"),
        ):
            assert "Error" not in namespace.ctl(*command), command
        assert namespace.ctl("get", "mine/", "--prefix", "--user=u:p") == "mine/a\n1\n"
        assert "permission denied" in namespace.ctl("get", "other", "--user=u:p")
        assert "permission denied" in namespace.ctl("put", "mine/a", "2", "--user=u:p")
        token = post(namespace.proxy, "/v3/auth/authenticate", {"name": "u", "password": "p"})[1]["token"]
        status, found = post(namespace.proxy, "/v3/kv/range", {"key": b64("mine/a")}, Authorization=token)
        assert (status, found["kvs"][0]["value"]) == (200, b64("1"))
        assert post(namespace.proxy, "/v3/kv/range", {"key": b64("other")}, Authorization=token)[0] == 403
        assert post(namespace.proxy, "/v3/kv/range", {"key": b64("mine/a")})[0] == 400
