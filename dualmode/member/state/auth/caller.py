"""The identity behind a request: a user name and the auth revision at which it was authenticated.

Both are written into a proposal's RequestHeader, so that every member authorizes the entry identically.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

#: The name of the user and of the role that have all permissions.
ROOT: Final = "root"


@dataclass(frozen=True, slots=True)
class Caller:
    """An authenticated user. Auth revisions start at 1, so revision 0 marks an anonymous caller."""

    username: str
    auth_revision: int


#: An anonymous caller. While authentication is disabled, every caller is anonymous.
ANONYMOUS: Final = Caller("", 0)
