"""The identity behind a request: a user name and the auth revision at which it was authenticated.

Both are written into a proposal's RequestHeader, so that every member authorizes the entry identically.
"""

from __future__ import annotations

from typing import Final

#: The name of the user and of the role that have all permissions.
ROOT: Final = "root"


class Caller:
    """An authenticated user. Auth revisions start at 1, so revision 0 marks an anonymous caller.

    This is not a frozen dataclass, whose constructor would be a significant part of the cost of a small request.
    """

    __slots__ = ("auth_revision", "password_digest", "signer", "username")

    def __init__(self, username: str, auth_revision: int, password_digest: str = "", signer: str = "") -> None:
        self.username: Final = username
        self.auth_revision: Final = auth_revision
        #: The `Accounts.password_digest` at the time of the login, if its token names one. No proposal carries it.
        self.password_digest: Final = password_digest
        #: The ID of the data directory that has this digest, if the token names one.
        self.signer: Final = signer

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Caller) and (self.username, self.auth_revision) == (
            other.username,
            other.auth_revision,
        )

    def __hash__(self) -> int:
        return hash((self.username, self.auth_revision))

    def __repr__(self) -> str:
        return f"Caller({self.username!r}, {self.auth_revision})"


#: An anonymous caller. While authentication is disabled, every caller is anonymous.
ANONYMOUS: Final = Caller("", 0)
