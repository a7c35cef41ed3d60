"""Why a connection was lost or refused: a text for people, with a cause for the code that acts on it."""

from __future__ import annotations

from enum import Enum, auto


class Cause(Enum):
    """The causes that a client or a proxy treats differently from the rest."""

    OTHER = auto()
    #: The server has not responded at all.
    SILENCE = auto()
    #: No server listens at the address.
    REFUSED = auto()
    #: The endpoint belongs to another cluster.
    OTHER_CLUSTER = auto()


class Reason(str):
    """A text with its cause. Reasons are passed on as `str`, because most of them come from libraries."""

    cause: Cause

    def __new__(cls, text: str, cause: Cause = Cause.OTHER) -> Reason:
        reason = super().__new__(cls, text)
        reason.cause = cause
        return reason


def cause_of(reason: str) -> Cause:
    """Return the cause of a `Reason`, or `Cause.OTHER` for any other text."""
    return reason.cause if isinstance(reason, Reason) else Cause.OTHER
