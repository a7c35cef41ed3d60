"""Reset servers that several runs share: no keys, leases, users or alarms, and equal store and auth revisions."""

from __future__ import annotations

import contextlib
from typing import Any

import grpc

from tests.campaigns.differential.accounts import PASSWORDS, ROOT
from tests.campaigns.differential.methods import METHODS
from tests.harness import grpc_client
from tests.harness.grpc_client import Client, has_auth_status


def call_method(client: Client, method: str, token: str = "", /, **fields: Any) -> Any:
    """Make a unary call to any service and return the response. Raises `grpc.RpcError`."""
    rpc = METHODS[method]
    call = client.channel.unary_unary(
        rpc.grpc_path, request_serializer=rpc.request.SerializeToString, response_deserializer=rpc.response.FromString
    )
    return call(rpc.request(**fields), timeout=20, metadata=(("token", token),) if token else ())


def reset_servers(*clients: Client) -> int:
    """Reset the servers and return their common revision, at which they are also compacted."""
    newer = [client for client in clients if has_auth_status(client)]
    for client in newer:
        disable_auth(client)
    if newer != list(clients):
        return grpc_client.reset_servers(*clients)
    for client in clients:
        for alarm in call_method(client, "Alarm").alarms:
            call_method(client, "Alarm", action=2, memberID=alarm.memberID, alarm=alarm.alarm)
        for member in call_method(client, "MemberList").members:
            if member.isLearner:
                call_method(client, "MemberRemove", ID=member.ID)
    return grpc_client.reset_servers(*clients)


def disable_auth(client: Client) -> None:
    """Disable authentication if an earlier run left it enabled, trying each password that root may have."""
    with contextlib.suppress(grpc.RpcError):
        call_method(client, "AuthDisable")
        return
    for password in PASSWORDS:
        with contextlib.suppress(grpc.RpcError):
            call_method(client, "AuthDisable", call_method(client, "Authenticate", name=ROOT, password=password).token)
            return
    raise AssertionError("authentication is enabled and root has none of the known passwords")


def can_change_members(client: Client) -> bool:
    """Return whether the server implements membership changes."""
    try:
        call_method(client, "MemberPromote", ID=1)
    except grpc.RpcError as error:
        wait_until_ready_for_a_change(client)  # A refused promotion also goes through the log.
        return bool(error.code() is not grpc.StatusCode.UNIMPLEMENTED)
    raise AssertionError("the promotion of a nonexistent member succeeded")


def wait_until_ready_for_a_change(client: Client) -> None:
    """Wait until Raft knows that the previous membership change has been applied.

    etcd 3.5.1 responds before that, and meanwhile drops the next change. It applies a later entry only afterwards.
    """
    with contextlib.suppress(grpc.RpcError):  # A deletion that is refused has been in the log too.
        call_method(client, "DeleteRange", key=b"no such key")


def member_ids(*clients: Client) -> list[int]:
    return [call_method(client, "Status").header.member_id for client in clients]
