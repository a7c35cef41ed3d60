"""Changes to users and roles that can be repeated, also by several hosts at once."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping
from typing import Any

from dualmode.commands.setup.host.members import CallError

#: Calls a method of the JSON API, with the fields of its request as keyword arguments.
Call = Callable[..., dict[str, Any]]
#: A description, a method and its fields.
Step = tuple[str, str, dict[str, Any]]


def is_auth_enabled(call: Call) -> bool:
    """Return whether the cluster checks permissions."""
    return bool(call("auth/status").get("enabled"))


def user_steps(call: Call, name: str, prefixes: Mapping[str, str]) -> list[Step]:
    """Return what is missing for a user without a password, whose role of the same name has access to `prefixes`.

    The values of `prefixes` are READ or READWRITE. An existing user keeps its roles and permissions. Raises ValueError
    if a role of that name would give this user or another more than `prefixes`.
    """
    steps: list[Step] = []
    users = call("auth/user/list").get("users", ())
    if name not in users:
        steps.append((f"user {name}", "auth/user/add", {"name": name, "options": {"no_password": True}}))
    if not prefixes and name != "root":
        return steps
    granted, holders = [], []
    if name in call("auth/role/list").get("roles", ()):
        granted = [{"permType": "READ"} | one for one in call("auth/role/get", role=name).get("perm", ())]
        holders = [user for user in users if name in call("auth/user/get", name=user).get("roles", ())]
    else:
        steps.append((f"role {name}", "auth/role/add", {"name": name}))
    if name not in holders:
        wanted = [_permission(prefix, one) for prefix, access in prefixes.items() for one in ("READ", access)]
        if name != "root" and any(one not in wanted for one in granted):
            raise ValueError(
                f"the role {name} exists and has other permissions, which the user would get too; choose another "
                f"name or, if no user needs that role, run `dualmode ctl role delete {name}`"
            )
        steps.append((f"roles of {name}", "auth/user/grant", {"user": name, "role": name}))
    for prefix, access in prefixes.items():
        permission = _permission(prefix, access)
        if any(one == permission | {"permType": "WRITE"} for one in granted):  # A grant replaces the one for its range.
            permission["permType"] = "READWRITE"
        if permission not in granted and permission | {"permType": "READWRITE"} not in granted:
            if others := [user for user in holders if user != name]:
                raise ValueError(
                    f"{others[0]} has the role {name} too, and would get access to {prefix}; choose another name or, "
                    "if that is intended, use `dualmode ctl role grant-permission`"
                )
            steps.append((f"{access.lower()} on {prefix}", "auth/role/grant", {"name": name, "perm": permission}))
    return steps


def run_steps(call: Call, steps: list[Step]) -> None:
    """Make the changes. Raises CallError, unless another caller has made the same change."""
    for _, method, fields in steps:
        try:
            call(method, **fields)
        except CallError as error:
            if "already exists" not in str(error):
                raise


def _permission(prefix: str, access: str) -> dict[str, str]:
    key = prefix.encode()
    end = key[:-1] + bytes([key[-1] + 1])  # UTF-8 has no byte 0xff.
    return {"permType": access, "key": base64.b64encode(key).decode(), "range_end": base64.b64encode(end).decode()}
