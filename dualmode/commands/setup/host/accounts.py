"""Changes to users and roles that can be repeated, also by several hosts at once."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from dualmode.commands.setup.host.members import CallError

#: Calls a method of the JSON API, with the fields of its request as keyword arguments.
Call = Callable[..., dict[str, Any]]
#: A description, a method and its fields.
Step = tuple[str, str, dict[str, Any]]


def is_auth_enabled(call: Call) -> bool:
    """Return whether the cluster checks permissions."""
    return bool(call("auth/status").get("enabled"))


def login_error(call: Call, name: str, password: str) -> str:
    """Return why the cluster does not accept a password, or "". Raises CallError if it cannot tell."""
    try:
        call("auth/authenticate", name=name, password=password)
    except CallError as error:
        if "authentication failed" not in str(error):
            raise
        return str(error)
    return ""


def password_step(name: str, password: str) -> Step:
    """Return the step that changes a user's password. After an empty one, no password logs in."""
    return f"password of {name}", "auth/user/changepw", {"name": name, "password": password}


def user_steps(
    call: Call, name: str, prefixes: Mapping[str, str], password: str = "", is_root: bool = False
) -> list[Step]:
    """Return what is missing for a user whose role of the same name has access to `prefixes`.

    The values of `prefixes` are READ or READWRITE. With `is_root`, the user gets the role root too. An existing user
    keeps its roles, and its permissions for other ranges. Raises ValueError if a role of that name would give this user
    more than `prefixes`, or if another user's access would change.
    """
    steps: list[Step] = []
    users = list(call("auth/user/list").get("users", ()))
    roles = call("auth/user/get", name=name).get("roles", ()) if name in users else ()
    error = login_error(call, name, password) if password and name in users else ""
    if "no password user" in error:  # As in etcd, such a user can never get one.
        _check_repeatable(call, name, roles, prefixes, is_root)
        steps.append((f"deleted the user {name} that had no password", "auth/user/delete", {"name": name}))
        users.remove(name)
        roles = ()
    elif error:
        steps.append(password_step(name, password))
    if name not in users:
        login = {"password": password} if password else {"options": {"no_password": True}}
        steps.append((f"user {name}", "auth/user/add", {"name": name, **login}))
    if is_root and "root" not in roles:
        steps.append((f"role root for {name}", "auth/user/grant", {"user": name, "role": "root"}))
    if not prefixes and name != "root":
        return steps
    granted, others = [], []
    if name in call("auth/role/list").get("roles", ()):
        granted = _granted(call, name)
        if any(_permission(*one) not in granted for one in prefixes.items()):  # This takes one call for each user.
            others = [one for one in users if one != name and name in call("auth/user/get", name=one).get("roles", ())]
    else:
        steps.append((f"role {name}", "auth/role/add", {"name": name}))
    if name not in roles:
        if name != "root" and not _covers(prefixes, granted):
            raise ValueError(
                f"the role {name} exists and has other permissions, which the user would get too; choose another "
                f"name or, if no user needs that role, run `dualmode ctl role delete {name}`"
            )
        steps.append((f"roles of {name}", "auth/user/grant", {"user": name, "role": name}))
    for prefix, access in prefixes.items():
        if (permission := _permission(prefix, access)) not in granted:  # A grant replaces the one for its range.
            if others:
                raise ValueError(
                    f"{others[0]} has the role {name} too, so its access to {prefix} would change; choose another "
                    "name or, if that is intended, use `dualmode ctl role grant-permission`"
                )
            steps.append((f"{access.lower()} on {prefix}", "auth/role/grant", {"name": name, "perm": permission}))
    return steps


def other_access(call: Call, name: str, prefixes: Mapping[str, str], is_root: bool) -> list[str]:
    """Return the permissions and roles that a user keeps besides those that `user_steps` gives it."""
    if name == "root" or name not in call("auth/user/list").get("users", ()):
        return []
    roles = call("auth/user/get", name=name).get("roles", ())
    kept = []
    for one in _granted(call, name) if name in roles else ():
        if not any(one == _permission(prefix, one["permType"]) for prefix in prefixes):
            key = base64.b64decode(one.get("key", "")).decode(errors="replace")
            kept.append(f"{one['permType'].lower()} on {key if key.isprintable() else repr(key)}")
    return kept + [f"the role {role}" for role in roles if role != name and not (is_root and role == "root")]


def run_steps(call: Call, steps: list[Step]) -> None:
    """Make the changes. Raises CallError, unless another caller has made the same change."""
    for _, method, fields in steps:
        try:
            call(method, **fields)
        except CallError as error:
            if "already exists" not in str(error):
                raise


def _check_repeatable(call: Call, name: str, roles: Sequence[str], prefixes: Mapping[str, str], is_root: bool) -> None:
    """Raise ValueError unless the command names all of a user's access, so that it can be interrupted and repeated."""
    named = {name} if prefixes and name in roles and _covers(prefixes, _granted(call, name)) else set()
    if lost := set(roles) - named - ({"root"} if is_root else set()):
        raise ValueError(
            f"{name} must be created again to get a password, and would lose the access of the role {min(lost)}. Pass "
            f"all flags with which it was created, or run `dualmode ctl user revoke-role {name} {min(lost)}` first"
        )


def _granted(call: Call, role: str) -> list[dict[str, str]]:
    return [{"permType": "READ"} | one for one in call("auth/role/get", role=role).get("perm", ())]


def _covers(prefixes: Mapping[str, str], granted: Sequence[Mapping[str, str]]) -> bool:
    wanted = [_permission(prefix, one) for prefix, access in prefixes.items() for one in ("READ", access)]
    return all(one in wanted for one in granted)


def _permission(prefix: str, access: str) -> dict[str, str]:
    key = prefix.encode()
    end = key[:-1] + bytes([key[-1] + 1])  # UTF-8 has no byte 0xff.
    return {"permType": access, "key": base64.b64encode(key).decode(), "range_end": base64.b64encode(end).decode()}
