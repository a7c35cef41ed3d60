"""The protobuf messages match the .proto files, use a private descriptor pool, and load quickly."""

import subprocess
import sys

import pytest

from dualmode import api
from dualmode.api import etcdserverpb, mvccpb, raftpb
from dualmode.api.descriptors import POOL


@pytest.mark.slow  # `make test` installs no protoc.
def test_the_descriptor_set_matches_the_proto_files() -> None:
    """`generated_files` returns what `make protos` would write now, which must equal the files on disk."""
    from tools.compile_protos import generated_files

    for path, content in generated_files().items():
        assert path.read_bytes() == content, f"{path.name} is stale: run `make protos`"


REGISTER_IN_BOTH_POOLS = """
import sys
from google.protobuf import descriptor_pool
from dualmode.api.protobuf_versions import class_of
def messages_from_default_pool():
    from base64 import b64decode
    from dualmode.api.descriptor_data import FILES
    pool = descriptor_pool.Default()
    for file in map(b64decode, FILES):
        pool.AddSerializedFile(file)
    return class_of(pool.FindMessageTypeByName("etcdserverpb.PutRequest"))
def messages_from_dualmode():
    from dualmode.api import etcdserverpb
    return etcdserverpb.PutRequest
order = [messages_from_default_pool, messages_from_dualmode]
if sys.argv[1] == "dualmode":
    order.reverse()
one, other = [messages() for messages in order]
assert one is not other
assert other.FromString(one(key=b"k", lease=-1).SerializeToString()).lease == -1
"""


@pytest.mark.parametrize("first", ["dualmode", "default pool"])
def test_etcd_messages_can_also_be_registered_in_the_default_protobuf_pool(first: str) -> None:
    """An application may load its own copy of etcd's messages, before or after dualmode's, without a name clash."""
    subprocess.run([sys.executable, "-c", REGISTER_IN_BOTH_POOLS, first], check=True)


def test_top_level_enum_values_are_ints_with_or_without_the_enum_name() -> None:
    assert etcdserverpb.AlarmType.NOSPACE == etcdserverpb.NOSPACE == 1
    assert raftpb.MessageType.MsgPreVote == raftpb.MsgPreVote == 17
    assert raftpb.ConfChangeType.ConfChangeAddLearnerNode == 3


def test_nested_enum_values_are_class_attributes() -> None:
    assert etcdserverpb.Compare.GREATER == 1
    assert etcdserverpb.RangeRequest.DESCEND == 2
    assert mvccpb.Event.DELETE == 1


def test_an_unknown_name_is_an_attribute_error() -> None:
    with pytest.raises(AttributeError, match="etcdserverpb has no PutRequset"):
        _ = etcdserverpb.PutRequset


def test_every_namespace_resolves_its_messages() -> None:
    for namespace, message in [
        (api.authpb, "Permission"),
        (api.dualmodepb, "PrefixUsage"),
        (api.etcdserverpb, "InternalRaftRequest"),
        (api.healthpb, "HealthCheckRequest"),
        (api.leasepb, "LeaseInternalRequest"),
        (api.membershippb, "Attributes"),
        (api.mvccpb, "KeyValue"),
        (api.raftpb, "Message"),
        (api.reflectionpb, "ServerReflectionRequest"),
        (api.reflectionpb_v1alpha, "ServerReflectionRequest"),
        (api.snappb, "snapshot"),
        (api.v3electionpb, "LeaderKey"),
        (api.v3lockpb, "LockRequest"),
        (api.walpb, "Record"),
    ]:
        assert getattr(namespace, message)().SerializeToString() == b""


def test_a_captured_heartbeat_round_trips() -> None:
    """Captured from etcd 3.4.23: all scalars are written, zeros too."""
    wire = bytes.fromhex(
        "0808 10d7bb88bfbab3b6f476 189c94a0a195d4c3e977 2002 2800 3000 4004 4a0a12080a02280010001800 5000 5800"
    )
    message = raftpb.Message.FromString(wire)
    assert message.type == raftpb.MsgHeartbeat
    assert message.to == 0x76E8D99BA7E21DD7
    assert message.commit == 4
    assert message.SerializeToString() == wire


def test_a_captured_put_entry_round_trips() -> None:
    wire = bytes.fromhex("220b0a03") + b"foo" + bytes.fromhex("1204") + b"bar1" + bytes.fromhex("a206020807")
    request = etcdserverpb.InternalRaftRequest.FromString(wire)
    assert (request.put.key, request.put.value, request.header.ID) == (b"foo", b"bar1", 7)
    assert request.SerializeToString() == wire


def test_all_client_facing_methods_are_defined() -> None:
    methods = {
        f"{service.full_name}/{method.name}"
        for file in ("etcdserverpb/rpc.proto", "v3electionpb/v3election.proto", "v3lockpb/v3lock.proto")
        for service in POOL.FindFileByName(file).services_by_name.values()
        for method in service.methods
    }
    assert len(methods) == 49
    assert {
        "etcdserverpb.KV/RangeStream",
        "etcdserverpb.Auth/AuthStatus",
        "etcdserverpb.Maintenance/Downgrade",
    } < methods
