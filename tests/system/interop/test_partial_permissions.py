"""Users who hold only parts of a range get what etcd gives them, and no key that etcd's Range would refuse them.

Each call goes to a member and to a caching proxy. A user who may read everything makes it first, so that the proxy has
a response or a watch that it could wrongly share. Where etcd 3.5.1 lacks a check, the model alone decides.
"""

from contextlib import ExitStack
from random import Random
from typing import NamedTuple

import grpc
import httpx
import pytest

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from tests.harness import permission_model as model
from tests.harness.grpc_client import Client, connect, error_of
from tests.harness.permission_model import KEYS, RANGES, READ, READWRITE, WRITE, ModelUser
from tests.harness.servers import start_dualmode, start_etcd, start_proxy

pytestmark = pytest.mark.interop

DENIED = "etcdserver: permission denied"
LEASES = {7: set(KEYS[:2]), 8: set(KEYS[2:])}
FLAGS = ("--bcrypt-cost=4", "--unsafe-no-fsync")


class User(NamedTuple):
    """A user's permissions and connections."""

    model: ModelUser
    #: The keys for which etcd serves this user a Range.
    visible: set[bytes]
    etcd: Client
    member: Client
    proxy: Client


def put_keys(*clients):
    puts = [{"key": key, "value": key, "lease": lease} for lease, keys in LEASES.items() for key in sorted(keys)]
    for client in clients:
        client.Txn(success=[{"request_put": put} for put in puts])


def draw_users(rng):
    """Return a user who holds everything, one who writes everything but reads only parts, and two random ones."""
    everything = {"key": b"\0", "range_end": b"\0"}
    parts = [authpb.Permission(permType=READ, key=key, range_end=end) for key, end in ((KEYS[0], b""), (b"b", b"\0"))]
    return {
        "all": ModelUser([authpb.Permission(permType=READWRITE, **everything)]),
        "writer": ModelUser([authpb.Permission(permType=WRITE, **everything), *parts]),
        **{name: ModelUser(model.random_permissions(rng, 3)) for name in ("alice", "bob")},
    }


def set_up(client, models):
    for lease_id in LEASES:
        client.LeaseGrant(ID=lease_id, TTL=10_000)
    put_keys(client)
    for name, user in {"root": ModelUser([]), **models}.items():
        client.UserAdd(name=name, password="p")
        client.RoleAdd(name=name)
        client.UserGrantRole(user=name, role=name)
        for permission in user.permissions:
            client.RoleGrantPermission(name=name, perm=permission)
    client.AuthEnable()


def messages_in(message):
    """Yield a message and all messages inside it."""
    yield message
    for field, value in message.ListFields():
        if field.message_type:
            for inner in [value] if hasattr(value, "ListFields") else value:
                yield from messages_in(inner)


def received(user, call, *arguments, **fields):
    """Return the error message of a call, or its response without what differs between servers.

    Asserts that the response has only keys that are visible to the user.
    """
    try:
        response = call(*arguments, **fields)
    except grpc.RpcError as error:
        return error.details()
    for message in messages_in(response):
        if message.DESCRIPTOR.name == "KeyValue":
            assert message.key in user.visible, (user.model, arguments)
        elif hasattr(message, "header"):
            message.ClearField("header")
    if isinstance(response, pb.LeaseTimeToLiveResponse):
        return sorted(response.keys)
    return response


def is_checked_by_etcd(request):
    """Return whether etcd 3.5.1 makes all the checks that current releases make for this request."""
    match request:
        case pb.TxnRequest():
            return not any(isinstance(part, pb.TxnRequest | pb.PutRequest) for part in model.parts_of(request))
        case pb.WatchCreateRequest():
            return request.range_end != b"\0"
    return not isinstance(request, pb.LeaseTimeToLiveRequest)


def compare(user, request, *clients):
    """Assert that the clients get what etcd and the model expect for a unary request, and return that."""
    method, is_allowed = request.DESCRIPTOR.name.removesuffix("Request"), user.model.may(request, LEASES)
    expected = received(user, user.etcd.call, method, request) if is_allowed or is_checked_by_etcd(request) else DENIED
    assert (expected != DENIED) == is_allowed, ("etcd contradicts the model", user.model, request)
    for client in clients:
        assert received(user, client.call, method, request) == expected, (user.model, request)
    return expected


def first_message(client, method, **fields):
    stream = client.stream(method, fields, keep_open=False)
    try:
        return next(stream, pb.RangeResponse())
    finally:
        stream.cancel()


def check_reads(users, rng):
    for request in model.random_reads(rng):
        transaction = model.nested(request, rng.randint(1, 2), rng)
        for user in users:
            compare(user, request, user.member, user.proxy)
            compare(user, transaction, rng.choice((user.member, user.proxy)))
    for key, range_end in RANGES:
        request = pb.RangeRequest(key=key, range_end=range_end, serializable=True)
        for user in users:
            expected = compare(user, request, user.proxy, user.proxy)
            client = rng.choice((user.member, user.proxy))
            chunk = received(user, first_message, client, "RangeStream", key=key, range_end=range_end)
            assert getattr(chunk, "range_response", chunk) == expected, (user.model, request)
    for user in users:
        for key in KEYS:  # A request with only a key has a path of its own.
            compare(user, pb.RangeRequest(key=key), user.member, user.proxy)
            gets = [{"request_range": {"key": one}} for one in (*sorted(user.visible), key)]  # So has a Txn of those.
            compare(user, pb.TxnRequest(success=gets), user.member)
        for lease_id in LEASES:
            compare(user, pb.LeaseTimeToLiveRequest(ID=lease_id, keys=True), user.member, user.proxy)


def check_elections(users):
    for name in (b"a", b"b"):
        for user in users:
            is_allowed = user.model.may_read(name + b"/", name + b"0")
            for client in (user.etcd, user.member, user.proxy):
                leader = received(user, client, "v3electionpb.Election/Leader", name=name)
                observed = received(user, first_message, client, "v3electionpb.Election/Observe", name=name)
                assert hasattr(leader, "kv") == hasattr(observed, "kv") == is_allowed, (user.model, name)


def check_watches(users, rng):
    """Open the same watches as each user, write every key, and compare the first events."""
    opened = []
    for key, range_end in rng.sample([bounds for bounds in RANGES if model.keys_in(*bounds) & set(KEYS)], 12):
        request = pb.WatchCreateRequest(key=key, range_end=range_end, prev_kv=rng.random() < 0.5)
        request.start_revision = rng.choice((0, 0, 2))
        for user in users:
            is_allowed = user.model.may(request, LEASES)
            clients = [user.etcd] * (is_allowed or is_checked_by_etcd(request)) + [user.member, user.proxy, user.proxy]
            create = {"create_request": request}
            streams = [client.stream("etcdserverpb.Watch/Watch", create, timeout_seconds=240) for client in clients]
            for stream in streams:
                assert (DENIED not in next(stream).cancel_reason) == is_allowed, (user.model, request)
            if is_allowed:
                opened.append((user, streams))
    put_keys(users[0].etcd, users[0].member)
    for user, streams in opened:
        batches = [received(user, next, stream).events for stream in streams]
        # A watch that catches up may get one revision or both in its first response.
        expected, *others = ([one for one in got if one.kv.mod_revision == got[0].kv.mod_revision] for got in batches)
        assert expected
        assert others == [expected] * len(others), user.model
        for stream in streams:
            stream.cancel()


def check_writes(users, rng):
    owner, writer, *others = users
    for write in model.all_writes(LEASES):
        for user in (writer, rng.choice(others)):
            request = model.nested(write, rng.choice((0, 0, 1, 2)), rng)
            if compare(user, request, rng.choice((user.member, user.proxy))) != DENIED:
                put_keys(owner.etcd, owner.member)
    compare(owner, pb.RangeRequest(key=b"\0", range_end=b"\0"), owner.member)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(2))
def test_no_call_reveals_or_changes_more_than_etcd_permits(tmp_path, seed):
    rng, users = Random(seed), []
    models = draw_users(rng)
    with ExitStack() as stack:
        etcd, member = (stack.enter_context(start(tmp_path, flags=FLAGS)) for start in (start_etcd, start_dualmode))
        proxy = stack.enter_context(start_proxy(tmp_path, member.url, flags=("--cache-bytes=1000000",)))
        for server in (etcd, member):
            set_up(stack.enter_context(connect(server)), models)
        for name, user in models.items():
            clients = [stack.enter_context(connect(server)).log_in(name, "p") for server in (etcd, member, proxy)]
            users.append(User(user, {key for key in KEYS if not error_of(clients[0].Range, key=key)}, *clients))
        check_reads(users, rng)
        metrics = httpx.get(f"{proxy.url}/proxy/metrics").text
        assert float(metrics.partition("\netcd_grpc_proxy_cache_hits_total ")[2].split()[0]) > 0
        check_elections(users)
        check_watches(users, rng)
        check_writes(users, rng)
