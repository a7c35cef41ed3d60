"""Enabling TLS and authentication on the servers of the option tests."""

from __future__ import annotations

from typing import Any

from dualmode.api import etcdserverpb as pb
from dualmode.client.etcd import EtcdClient
from tests.edge.certificates import Certificates


async def auth_call(etcd: EtcdClient, method: str, **fields: Any) -> Any:
    stem = method if method.startswith("Auth") else f"Auth{method}"
    request = getattr(pb, f"{stem}Request")(**fields)
    return await etcd.call(f"/etcdserverpb.Auth/{method}", request, getattr(pb, f"{stem}Response"))


async def enable_authentication(etcd: EtcdClient) -> None:
    """Enable authentication with the user `root` and the password `secret`."""
    await auth_call(etcd, "UserAdd", name="root", password="secret")
    await auth_call(etcd, "UserGrantRole", user="root", role="root")
    await auth_call(etcd, "AuthEnable")


def mutual_tls(certs: Certificates, prefix: str = "") -> tuple[str, ...]:
    """Return the flags for mutual TLS on the client listeners, or with the prefix "peer-" on the peer listeners."""
    names = f"cert-file={certs.cert}", f"key-file={certs.key}", f"trusted-ca-file={certs.ca}", "client-cert-auth"
    return tuple(f"--{prefix}{name}" for name in names)
