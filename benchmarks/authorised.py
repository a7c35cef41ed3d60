"""Enable authentication on a member and call it as an ordinary user with one role."""

from __future__ import annotations

from typing import Any, Final

from dualmode.api import authpb, etcdserverpb
from tests.interop.grpc_client import DEFAULT_TIMEOUT_SECONDS, Client
from tests.interop.servers import Server

USER: Final = "bench"
PASSWORD: Final = "on loopback only"
#: A permission for all keys. The server still looks it up for every request.
ALL_KEYS: Final = authpb.Permission(permType=authpb.Permission.READWRITE, key=b"\0", range_end=b"\0")


class AuthorisedClient(Client):
    """A client that sends a token with every call. `token` is empty until `log_in`."""

    token: str = ""

    def log_in(self, name: str, password: str) -> str:
        """Authenticate, and return the token that later calls will send."""
        self.token = ask(self, "Authenticate", name=name, password=password).token
        return self.token


def ask(client: Client, method: str, **fields: Any) -> Any:
    """Call a method of the Auth service and return its response."""
    name = method if method in ("AuthEnable", "Authenticate") else f"Auth{method}"
    call = client.channel.unary_unary(
        f"/etcdserverpb.Auth/{method}",
        request_serializer=getattr(etcdserverpb, f"{name}Request").SerializeToString,
        response_deserializer=getattr(etcdserverpb, f"{name}Response").FromString,
    )
    return call(getattr(etcdserverpb, f"{name}Request")(**fields), timeout=DEFAULT_TIMEOUT_SECONDS)


def turn_on(server: Server) -> AuthorisedClient:
    """Enable authentication, and return a client that is logged in as an ordinary user."""
    client = AuthorisedClient(server.target, server.tls)
    for name in ("root", USER):
        ask(client, "UserAdd", name=name, password=PASSWORD)
    ask(client, "UserGrantRole", user="root", role="root")
    ask(client, "RoleAdd", name="everything")
    ask(client, "RoleGrantPermission", name="everything", perm=ALL_KEYS)
    ask(client, "UserGrantRole", user=USER, role="everything")
    ask(client, "AuthEnable")
    client.log_in(USER, PASSWORD)
    return client
