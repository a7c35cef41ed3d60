"""Users whose access is taken away, and whose clients keep trying."""

from __future__ import annotations

from contextlib import suppress

import dualmode

PASSWORD = "secret"
#: Each user is named after the way in which it loses its access.
WITHDRAWALS = {
    "deleted": lambda users: users.remove("deleted"),
    "leaked": lambda users: users.change_password("leaked", "another"),
    "demoted": lambda users: users.revoke_role("demoted", "demoted"),
    "restricted": lambda users: users.revoke_permission("restricted", "restricted/", prefix=True),
}


async def create_users(users):
    """Give each user its own prefix, and enable authentication."""
    for name in ("root", "app", *WITHDRAWALS):
        await users.add(name, PASSWORD)
        await users.add_role(name)
        await users.grant_role(name, name)
        await users.grant_permission(name, f"{name}/", prefix=True)
    await users.enable()


async def withdraw_again(users, name):
    """Repeat a withdrawal that a total loss may have undone."""
    with suppress(dualmode.EtcdError):  # The next check finds out whether it was necessary and has failed.
        await WITHDRAWALS[name](users)


async def has_access(name, client):
    """Return whether a user can read its keys. Raises EtcdError if no member has decided that."""
    try:
        await client.get(f"{name}/key")
    except dualmode.EtcdError as error:
        if "permission denied" in error.message or "authentication failed" in error.message:
            return False
        raise
    return True
