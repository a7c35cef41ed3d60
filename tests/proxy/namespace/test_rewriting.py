"""Every key field in the protobuf descriptors is rewritten."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import pytest
from google.protobuf.descriptor import FieldDescriptor

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb, v3electionpb
from dualmode.api.descriptors import POOL
from dualmode.api.methods import ROWS, Keys
from dualmode.api.protobuf_versions import class_of, is_repeated
from dualmode.errors import RpcError
from dualmode.proxy.namespace.key_space import OUTSIDE, KeySpace
from dualmode.proxy.namespace.rewriting import REFUSED, REWRITTEN, WITHOUT_KEYS

FILES: Final = (
    "etcdserverpb/rpc.proto",
    "v3electionpb/v3election.proto",
    "v3lockpb/v3lock.proto",
    "grpc/health/v1/health.proto",
    "grpc/reflection/v1/reflection.proto",
    "grpc/reflection/v1alpha/reflection.proto",
)
METHODS: Final[dict[str, Any]] = {
    f"{service.full_name}/{method.name}": method
    for file in FILES
    for service in POOL.FindFileByName(file).services_by_name.values()
    for method in service.methods
}
#: Bytes fields that are not keys. Each new bytes field must be added here or to the rewriting table.
NO_KEYS: Final = {
    "etcdserverpb.Compare.value",
    "etcdserverpb.PutRequest.value",
    "mvccpb.KeyValue.value",
    "etcdserverpb.SnapshotResponse.blob",
    "v3electionpb.CampaignRequest.value",
    "v3electionpb.ProclaimRequest.value",
    "grpc.reflection.v1.FileDescriptorResponse.file_descriptor_proto",
    "grpc.reflection.v1alpha.FileDescriptorResponse.file_descriptor_proto",
}
PREFIX: Final = b"<ns>"
SPACE: Final = KeySpace(PREFIX)
#: Deep enough for a nested transaction.
DEPTH: Final = 6

Path = tuple[str, ...]


def bytes_fields(descriptor: Any, path: Path = ()) -> Iterator[tuple[Path, str]]:
    """List the path and the full name of each bytes field in a message."""
    for field in descriptor.fields:
        if field.type == FieldDescriptor.TYPE_BYTES:
            yield (*path, field.name), field.full_name
        elif field.message_type is not None and len(path) < DEPTH:
            yield from bytes_fields(field.message_type, (*path, field.name))


def key_paths(descriptor: Any) -> list[Path]:
    return [path for path, name in bytes_fields(descriptor) if name not in NO_KEYS]


def set_field(message: Any, path: Path, value: bytes) -> Any:
    """Set the field at `path`, creating its parents. Also set `key`, without which a range end has no meaning."""
    *parents, last = path
    for name in parents:
        part = getattr(message, name)
        message = part.add() if is_repeated(message.DESCRIPTOR.fields_by_name[name]) else part
        message.SetInParent()
    fields = message.DESCRIPTOR.fields_by_name
    if "key" in fields and not is_repeated(fields["key"]):
        message.key = value
    if "name" in fields and fields["name"].type == FieldDescriptor.TYPE_BYTES:
        message.name = value
    if is_repeated(fields[last]):
        getattr(message, last).append(value)
    else:
        setattr(message, last, value)


def get_field(message: Any, path: Path) -> bytes:
    """Return the value at `path`."""
    for name in path:
        message = getattr(message, name)
        if not isinstance(message, bytes) and hasattr(message, "append"):
            (message,) = message
    assert isinstance(message, bytes)
    return message


def test_each_rpc_is_classified_as_exactly_one_of_rewritten_keyless_or_refused() -> None:
    """A newly added RPC must be classified, or its keys could escape the namespace."""
    categories = [set(REWRITTEN), set(WITHOUT_KEYS), set(REFUSED)]
    assert set().union(*categories) == set(METHODS)
    assert sum(map(len, categories)) == len(METHODS)
    assert {row.name for row in ROWS if row.keys is Keys.REWRITTEN} == set(REWRITTEN)


@pytest.mark.parametrize("name", sorted(WITHOUT_KEYS))
def test_methods_forwarded_unchanged_have_no_keys(name: str) -> None:
    method = METHODS[name]
    assert key_paths(method.input_type) + key_paths(method.output_type) == []


@pytest.mark.parametrize("name", sorted(REWRITTEN))
def test_rewritten_methods_have_keys(name: str) -> None:
    method = METHODS[name]
    assert key_paths(method.input_type) + key_paths(method.output_type)


@pytest.mark.parametrize(
    ("name", "path"),
    [(name, path) for name in sorted(REWRITTEN) for path in key_paths(METHODS[name].input_type)],
)
def test_a_key_in_a_request_gets_the_prefix(name: str, path: Path) -> None:
    request = class_of(METHODS[name].input_type)()
    set_field(request, path, b"k")
    REWRITTEN[name].request(SPACE, request)
    assert get_field(request, path) == PREFIX + b"k"


@pytest.mark.parametrize(
    ("name", "path"),
    [(name, path) for name in sorted(REWRITTEN) for path in key_paths(METHODS[name].output_type)],
)
def test_a_key_in_a_response_loses_the_prefix(name: str, path: Path) -> None:
    response = class_of(METHODS[name].output_type)()
    set_field(response, path, PREFIX + b"k")
    REWRITTEN[name].response(SPACE, response)
    assert get_field(response, path) == b"k"


@pytest.mark.parametrize(
    ("name", "path"),
    [(name, path) for name in sorted(REWRITTEN) for path in key_paths(METHODS[name].output_type)],
)
def test_a_response_key_outside_the_namespace_is_omitted_or_refused(name: str, path: Path) -> None:
    response = class_of(METHODS[name].output_type)()
    set_field(response, path, b"foreign")
    if name in ("etcdserverpb.Lease/LeaseTimeToLive", "etcdserverpb.Auth/RoleGet"):
        REWRITTEN[name].response(SPACE, response)
        assert b"foreign" not in response.SerializeToString()
        return
    with pytest.raises(RpcError) as raised:
        REWRITTEN[name].response(SPACE, response)
    assert raised.value == OUTSIDE


INTERVALS: Final = [
    ((b"a", b""), (b"<ns>a", b"")),
    ((b"a", b"c"), (b"<ns>a", b"<ns>c")),
    ((b"a", b"\0"), (b"<ns>a", b"<ns?")),
    ((b"\0", b"\0"), (b"<ns>\0", b"<ns?")),
    ((b"a", b"\0\0"), (b"<ns>a", b"<ns>\0\0")),
    ((b"", b"\0"), (b"<ns>", b"<ns?")),
    ((b"", b""), (b"", b"")),
    ((b"", b"c"), (b"", b"")),
]


@pytest.mark.parametrize(("at_client", "at_member"), INTERVALS)
@pytest.mark.parametrize("method", ["Range", "DeleteRange"])
def test_the_key_range_of_a_request_is_mapped_into_the_namespace(
    method: str, at_client: tuple[bytes, bytes], at_member: tuple[bytes, bytes]
) -> None:
    """The prefix is "<ns>".

    A range end of 0x00 (no upper limit) becomes "<ns?", the first key after the namespace. A request without a key
    stays invalid, unless its range end is 0x00.
    """
    request = getattr(pb, f"{method}Request")(key=at_client[0], range_end=at_client[1])
    REWRITTEN[f"etcdserverpb.KV/{method}"].request(SPACE, request)
    assert (request.key, request.range_end) == at_member


@pytest.mark.parametrize(("at_client", "at_member"), INTERVALS)
def test_key_ranges_in_nested_transactions_are_mapped_into_the_namespace(
    at_client: tuple[bytes, bytes], at_member: tuple[bytes, bytes]
) -> None:
    """Each pair is a (key, range end) as the client sends it and as the member receives it, with the prefix "<ns>"."""
    key, range_end = at_client
    nested = pb.TxnRequest(
        compare=[pb.Compare(key=key, range_end=range_end)],
        failure=[
            pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=range_end)),
            pb.RequestOp(),
        ],
    )
    request = pb.TxnRequest(success=[pb.RequestOp(request_txn=nested)])
    REWRITTEN["etcdserverpb.KV/Txn"].request(SPACE, request)
    rewritten = request.success[0].request_txn
    for part in (rewritten.compare[0], rewritten.failure[0].request_delete_range):
        assert (part.key, part.range_end) == at_member


@pytest.mark.parametrize(
    ("at_client", "at_member"),
    [
        *(pair for pair in INTERVALS if pair[0][0]),
        ((b"", b"\0"), (b"<ns>", b"<ns?")),
        ((b"", b""), (b"<ns>\0", b"")),
        ((b"", b"c"), (b"<ns>\0", b"<ns>c")),
    ],
)
def test_the_key_range_of_a_watch_is_mapped_into_the_namespace(
    at_client: tuple[bytes, bytes], at_member: tuple[bytes, bytes]
) -> None:
    """An empty key means the first key, as in etcd."""
    create = pb.WatchCreateRequest(key=at_client[0], range_end=at_client[1])
    request = pb.WatchRequest(create_request=create)
    REWRITTEN["etcdserverpb.Watch/Watch"].request(SPACE, request)
    assert (request.create_request.key, request.create_request.range_end) == at_member


def test_a_watch_cancel_request_is_not_rewritten() -> None:
    request = pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=7))
    REWRITTEN["etcdserverpb.Watch/Watch"].request(SPACE, request)
    assert request == pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=7))


def test_unset_submessages_stay_unset() -> None:
    """The absence of a submessage is meaningful."""
    for name, request in (
        ("etcdserverpb.Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="r")),
        ("v3electionpb.Election/Proclaim", v3electionpb.ProclaimRequest(value=b"v")),
        ("v3electionpb.Election/Resign", v3electionpb.ResignRequest()),
    ):
        before = request.SerializeToString()
        REWRITTEN[name].request(SPACE, request)
        assert request.SerializeToString() == before
    for name, response in (
        ("etcdserverpb.KV/Put", pb.PutResponse()),
        ("v3electionpb.Election/Leader", v3electionpb.LeaderResponse()),
        ("v3electionpb.Election/Campaign", v3electionpb.CampaignResponse()),
        ("etcdserverpb.Watch/Watch", pb.WatchResponse(events=[mvccpb.Event(kv=mvccpb.KeyValue(key=b"<ns>a"))])),
    ):
        REWRITTEN[name].response(SPACE, response)
        assert not response.ListFields() or not response.events[0].HasField("prev_kv")


def test_a_permission_without_a_key_is_refused() -> None:
    request = pb.AuthRoleGrantPermissionRequest(name="r", perm={"key": b"", "range_end": b"c"})
    with pytest.raises(RpcError, match="invalid auth management"):
        REWRITTEN["etcdserverpb.Auth/RoleGrantPermission"].request(SPACE, request)


def test_a_role_shows_only_permissions_within_the_namespace() -> None:
    """The namespace is the range from "<ns>" to "<ns?". Only the first four permissions can be expressed within it."""
    permissions = [
        (b"<ns>a", b""),
        (b"<ns>a", b"<ns>c"),
        (b"<ns>", b"<ns?"),
        (b"<ns>a", b"<ns?"),
        (b"", b"\0"),
        (b"\0", b"\0"),
        (b"<ns>a", b"\0"),
        (b"<ns>a", b"<ns@"),
        (b"<ns", b""),
        (b"<ns", b"<ns?"),
        (b"<ns>", b"<ns>\0"),
        (b"<ns>a", b"<ns>"),
        (b"z", b""),
    ]
    response = pb.AuthRoleGetResponse(perm=[{"key": key, "range_end": end, "permType": 2} for key, end in permissions])
    REWRITTEN["etcdserverpb.Auth/RoleGet"].response(SPACE, response)
    assert [(permission.key, permission.range_end) for permission in response.perm] == [
        (b"a", b""),
        (b"a", b"c"),
        (b"", b"\0"),
        (b"a", b"\0"),
    ]
    assert all(permission.permType == 2 for permission in response.perm)


def test_a_lease_shows_only_keys_within_the_namespace() -> None:
    response = pb.LeaseTimeToLiveResponse(ID=1, TTL=2, keys=[b"a", b"<ns>b", b"<ns", b"<ns>"])
    REWRITTEN["etcdserverpb.Lease/LeaseTimeToLive"].response(SPACE, response)
    assert response == pb.LeaseTimeToLiveResponse(ID=1, TTL=2, keys=[b"b", b""])
