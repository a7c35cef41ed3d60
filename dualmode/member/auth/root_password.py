"""The effect of a container's root password: authentication is enabled before any client is served."""

from __future__ import annotations

from typing import Final

import trio

from dualmode import errors, limits
from dualmode.config.settings import RootPassword
from dualmode.errors import RpcError, StartError
from dualmode.member.auth.service import AuthService
from dualmode.member.state.replicated import ReplicatedState
from dualmode.runtime import log

#: The revision of a store in which no key was ever written.
_FIRST_REVISION: Final = 1

_log = log.get("auth")


async def require_authentication(root: RootPassword, service: AuthService, state: ReplicatedState) -> None:
    """Return once authentication is enabled. The member must have caught up with its cluster.

    Raises StartError if it is disabled in a store that has been used, whose clients may have no users. Other members
    may take the same steps concurrently, and an interrupted start may have taken some.
    """
    while not state.accounts.is_enabled:
        try:
            is_new = state.store.revision == _FIRST_REVISION and await service.enable_with_root(root.password)
        except UnicodeError:
            raise StartError(f"the password in {root.variable} is not UTF-8; choose another") from None
        except RpcError as error:
            if error == errors.PASSWORD_TOO_LONG:
                raise StartError(f"the password in {root.variable} has more than 72 bytes; choose another") from None
            _log.info("retrying a step of enabling authentication", error=error.message)
            await trio.sleep(limits.LEADER_RETRY_SECONDS)
            continue
        if not (is_new or state.accounts.is_enabled):
            raise StartError(
                f"{root.variable} is set, but authentication is disabled in a store that has been used, so every "
                "client would have full access. Remove the variable and start the member. To protect the data, then "
                "run `dualmode ctl user add root`, unless that user exists, and `dualmode ctl auth enable`"
            )
