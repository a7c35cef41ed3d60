"""grpcio, an independent gRPC implementation, gets the same responses from the server under test and from etcd."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from dualmode.api import etcdserverpb, healthpb, reflectionpb, reflectionpb_v1alpha
from tests.harness.grpc_client import Client, RequestFeed, connect, open_channel, reset_servers
from tests.harness.server_under_test import IS_DUALMODE
from tests.system.interop.server_pool import ServerPool

pytestmark = pytest.mark.interop

dualmode_only = pytest.mark.skipif(not IS_DUALMODE, reason="etcd 3.5 lacks this feature")


@pytest.fixture(params=["plain", "tls", "proxy"])
def clients(request: pytest.FixtureRequest, server_pool: ServerPool) -> Iterator[tuple[Client, Client]]:
    """Clients of (etcd, the tested server), both empty and at one revision. "proxy" forwards to another etcd."""
    tls = request.param == "tls"
    server = server_pool.proxy() if request.param == "proxy" else server_pool.tested(tls=tls)
    with connect(server_pool.etcd(tls=tls)) as etcd, connect(server) as tested:
        reset_servers(etcd, tested)
        yield etcd, tested


@pytest.fixture
def member(server_pool: ServerPool) -> Iterator[Client]:
    """Only the tested member, for features that etcd 3.5 lacks."""
    with connect(server_pool.tested()) as client:
        reset_servers(client)
        yield client


def expect_error(call: Any) -> tuple[grpc.StatusCode, str]:
    """Return the code and message of a call that must fail."""
    with pytest.raises(grpc.RpcError) as caught:
        call()
    return caught.value.code(), caught.value.details()


def call_raw(client: Client, path: str, body: bytes, **options: Any) -> bytes:
    return bytes(client.channel.unary_unary(path)(body, timeout=20.0, **options))


def test_the_health_service_matches_etcd(clients: tuple[Client, Client]) -> None:
    def check(client: Client, service: str) -> Any:
        request = healthpb.HealthCheckRequest(service=service).SerializeToString()
        return healthpb.HealthCheckResponse.FromString(call_raw(client, "/grpc.health.v1.Health/Check", request)).status

    etcd, tested = clients
    assert check(tested, "") == check(etcd, "") == 1  # SERVING
    expected = expect_error(lambda: check(etcd, "nothing"))
    assert expect_error(lambda: check(tested, "nothing")) == expected


def test_health_watch_sends_the_state_immediately(clients: tuple[Client, Client]) -> None:
    _, tested = clients
    watch = tested.channel.unary_stream("/grpc.health.v1.Health/Watch")
    call = watch(healthpb.HealthCheckRequest().SerializeToString(), timeout=20.0)
    assert healthpb.HealthCheckResponse.FromString(next(call)).status == 1  # SERVING
    call.cancel()


@dualmode_only
@pytest.mark.parametrize("version", ["v1", "v1alpha"])
def test_reflection_lists_services(member: Client, version: str) -> None:
    messages = reflectionpb if version == "v1" else reflectionpb_v1alpha
    method = member.channel.stream_stream(f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo")
    requests = [
        messages.ServerReflectionRequest(list_services="*"),
        messages.ServerReflectionRequest(file_containing_symbol="etcdserverpb.KV"),
        messages.ServerReflectionRequest(file_containing_symbol="no.such.thing"),
    ]
    responses = method(iter([request.SerializeToString() for request in requests]), timeout=20.0)
    services, file, unknown = map(messages.ServerReflectionResponse.FromString, responses)
    names = {service.name for service in services.list_services_response.service}
    assert {"etcdserverpb.KV", "etcdserverpb.Watch", "etcdserverpb.Lease", "grpc.health.v1.Health"} <= names
    assert file.file_descriptor_response.file_descriptor_proto
    assert unknown.error_response.error_code == grpc.StatusCode.NOT_FOUND.value[0]


@pytest.mark.parametrize(
    "path", ["/etcdserverpb.KV/Nothing", "/no.such.Service/Method", "/etcdserverpb.KV/range", "/a/b/c"]
)
def test_an_unknown_method_fails_like_etcd(clients: tuple[Client, Client], path: str) -> None:
    etcd, tested = clients
    expected = expect_error(lambda: call_raw(etcd, path, b""))
    assert expect_error(lambda: call_raw(tested, path, b"")) == expected


def test_a_malformed_path_fails_like_etcd(clients: tuple[Client, Client]) -> None:
    etcd, tested = clients
    code, text = expect_error(lambda: call_raw(etcd, "/etcdserverpb.KV", b""))
    # grpc-go returns Unimplemented since the version in etcd 3.6; etcd 3.5 (also through the proxy) returns another
    # code.
    allowed = {(code, text), (grpc.StatusCode.UNIMPLEMENTED, text)}
    assert expect_error(lambda: call_raw(tested, "/etcdserverpb.KV", b"")) in allowed


# A wrong wire type is not tested: gogo refuses it, while Google's decoders (etcd 3.7 and dualmode) skip it.
@pytest.mark.parametrize("body", [b"\xff", b"\x0a\x05ab"], ids=["tag", "truncated"])
def test_a_malformed_message_fails_like_etcd(clients: tuple[Client, Client], body: bytes) -> None:
    etcd, tested = clients
    expected, _ = expect_error(lambda: call_raw(etcd, "/etcdserverpb.KV/Range", body))
    code, _ = expect_error(lambda: call_raw(tested, "/etcdserverpb.KV/Range", body))  # the text is decoder-specific
    assert code == expected


# --max-request-bytes is 1.5 MiB; the message around it may be 512 KiB larger before gRPC itself refuses it.
@pytest.mark.parametrize("size", [1_572_000, 1_573_000, 2_097_000, 2_097_200, 5_000_000])
def test_the_message_size_limit_matches_etcd(clients: tuple[Client, Client], size: int) -> None:
    """The sizes lie on both sides of etcd's request limit (1.5 MiB) and of its gRPC message limit (2 MiB)."""

    def put(client: Client) -> Any:
        try:
            return client.Put(key=b"large", value=b"x" * size).header.revision
        except grpc.RpcError as error:
            return error.code(), error.details()

    etcd, tested = clients
    assert put(tested) == put(etcd)


@dualmode_only
def test_a_stream_fails_at_its_deadline(member: Client) -> None:
    """etcd 3.5 also closes it, but with code Unknown: its grpc-go does not convert context errors to a status."""
    feed = RequestFeed()
    feed.send(etcdserverpb.WatchRequest(create_request=etcdserverpb.WatchCreateRequest(key=b"a")))
    call = member.watch(feed, timeout=0.3)
    code, _ = expect_error(lambda: list(call))  # includes "created", unless the deadline passed first
    assert code == grpc.StatusCode.DEADLINE_EXCEEDED
    feed.close()


def test_a_cancelled_watch_leaves_the_connection_working(clients: tuple[Client, Client]) -> None:
    _, tested = clients
    for _ in range(20):
        feed = RequestFeed()
        feed.send(etcdserverpb.WatchRequest(create_request=etcdserverpb.WatchCreateRequest(key=b"a")))
        call = tested.watch(feed, timeout=20.0)
        assert next(call).created
        call.cancel()
        feed.close()
        tested.Put(key=b"a", value=b"1")


def test_hundreds_of_concurrent_calls_on_one_connection(clients: tuple[Client, Client]) -> None:
    _, tested = clients
    requests = [etcdserverpb.PutRequest(key=b"k%03d" % number, value=b"v" * number) for number in range(500)]
    futures = [tested.begin("Put", request) for request in requests]
    revisions = [future.result().header.revision for future in futures]
    assert len(set(revisions)) == len(revisions)
    found = tested.Range(key=b"k", range_end=b"l")
    assert found.count == 500
    assert {kv.key: len(kv.value) for kv in found.kvs} == {b"k%03d" % number: number for number in range(500)}
    assert sorted(kv.mod_revision for kv in found.kvs) == sorted(revisions)


def test_many_watch_streams_on_one_connection(clients: tuple[Client, Client]) -> None:
    _, tested = clients
    feeds, calls = [RequestFeed() for _ in range(150)], []
    for number, feed in enumerate(feeds):
        create = etcdserverpb.WatchCreateRequest(key=b"w%03d" % number)
        feed.send(etcdserverpb.WatchRequest(create_request=create))
        calls.append(tested.watch(feed, timeout=20.0))
    assert all(next(call).created for call in calls)
    for number in range(len(feeds)):
        tested.Put(key=b"w%03d" % number, value=b"1")
    for number, call in enumerate(calls):
        (event,) = next(call).events
        assert event.kv.key == b"w%03d" % number
    for feed, call in zip(feeds, calls, strict=True):
        call.cancel()
        feed.close()


def test_a_large_response_arrives_complete(clients: tuple[Client, Client]) -> None:
    """The response exceeds every default flow-control window."""
    _, tested = clients
    for number in range(8):
        tested.Put(key=b"big%d" % number, value=bytes([number]) * 1_000_000)
    found = tested.Range(key=b"big", range_end=b"bih")
    assert [kv.value[:1] + kv.value[-1:] for kv in found.kvs] == [bytes([number]) * 2 for number in range(8)]
    assert sum(len(kv.value) for kv in found.kvs) == 8_000_000


def test_etcd_client_metadata_is_accepted(clients: tuple[Client, Client]) -> None:
    _, tested = clients
    metadata = (("hasleader", "true"), ("client-api-version", "3.5"), ("x-own", "1"), ("bytes-bin", b"\0\xff"))
    request = etcdserverpb.RangeRequest(key=b"a").SerializeToString()
    assert call_raw(tested, "/etcdserverpb.KV/Range", request, metadata=metadata)


@dualmode_only
def test_compressed_requests_are_accepted(member: Client) -> None:
    request = etcdserverpb.PutRequest(key=b"zip", value=b"x" * 10_000).SerializeToString()
    call_raw(member, "/etcdserverpb.KV/Put", request, compression=grpc.Compression.Gzip)
    assert member.Range(key=b"zip").kvs[0].value == b"x" * 10_000


def test_keep_alive_responds_to_every_request_in_order(clients: tuple[Client, Client]) -> None:
    for client in clients:
        client.LeaseGrant(ID=5, TTL=500)
        requests = [etcdserverpb.LeaseKeepAliveRequest(ID=lease) for lease in (5, 6, 5)]
        responses = [(response.ID, response.TTL) for response in client.keep_alive(iter(requests), timeout=20.0)]
        assert responses == [(5, 500), (6, 0), (5, 500)]  # lease 6 does not exist, so its TTL is 0


def test_many_short_lived_connections_are_all_served(server_pool: ServerPool) -> None:
    """Open more connections than any pool holds, sequentially and concurrently."""
    server = server_pool.tested()
    request = etcdserverpb.RangeRequest(key=b"a").SerializeToString()
    for _ in range(3):
        channels = [open_channel(server.target) for _ in range(20)]
        calls = [channel.unary_unary("/etcdserverpb.KV/Range").future(request, timeout=10.0) for channel in channels]
        assert all(call.result() for call in calls)
        for channel in channels:
            channel.close()
