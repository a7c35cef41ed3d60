"""Detection of a client whose waiting request bodies block its admitted ones.

An intermediary with one buffer for all streams, such as HAProxy 2, stops at the first stream without credit. If that
body waits for the memory which the connection's admitted bodies hold, none of them can finish. A frozen client is just
as silent, but must not be given more memory. The difference is that the intermediary still acknowledges PINGs.

    state      event                                                  next state
    FLOWING    a PING is acknowledged, and nothing admitted arrived   SILENT
    SILENT     the same again, at least 0.25 s later                  BLOCKED
    BLOCKED    the connection gets the overdraft                      OVERDRAWN
    OVERDRAWN  it loses the overdraft                                 BLOCKED
    any        an admitted body progresses, or none is incomplete     FLOWING

One acknowledgement is no proof, because a client may freeze right after it. A connection that stays BLOCKED or
OVERDRAWN for too long has its waiting bodies refused, which releases the admitted ones.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

#: The shortest silence between two acknowledgements from which a connection counts as blocked.
_BLOCKED_SECONDS: Final = 0.25
#: How long a connection may stay blocked, with the overdraft and without it, before its waiting bodies are refused.
OVERDRAFT_SECONDS: Final = 5.0
OVERDRAFT_WAIT_SECONDS: Final = 30.0


class BlockageState(Enum):
    """What is known about the admitted bodies of a connection that also has waiting ones."""

    FLOWING = 0
    SILENT = 1
    BLOCKED = 2
    OVERDRAWN = 3


class Action(Enum):
    """What the owner of a `BlockageDetector` must do next."""

    WAIT = 0
    SEND_PING = 1
    REFUSE_WAITING = 2


class BlockageDetector:
    """The state machine of one connection. It does no I/O."""

    __slots__ = ("_awaits_ping", "_since", "_state", "has_ever_blocked")

    def __init__(self) -> None:
        self._state = BlockageState.FLOWING
        self._since = 0.0
        self._awaits_ping = False
        #: Whether the connection is known to be such an intermediary, and need not prove it again.
        self.has_ever_blocked = False

    @property
    def is_blocked(self) -> bool:
        """Whether the admitted bodies are known to be stuck behind a waiting one."""
        return self._state is BlockageState.BLOCKED or self._state is BlockageState.OVERDRAWN

    def on_progress(self) -> None:
        """Record that an admitted body has progressed, or that none is incomplete."""
        self._state = BlockageState.FLOWING

    def on_acknowledged(self, now: float, is_silent: bool) -> bool:
        """Handle the acknowledgement of a PING, and return whether it proves that the connection is blocked."""
        was_awaited, self._awaits_ping = self._awaits_ping, False
        if not (was_awaited and is_silent):
            return False
        if self._state is BlockageState.FLOWING:
            self._enter(BlockageState.SILENT, now)
        elif now - self._since >= _BLOCKED_SECONDS:
            self._enter(BlockageState.BLOCKED, now)
            self.has_ever_blocked = True
        return self.is_blocked

    def on_tick(self, now: float, has_overdraft: bool) -> Action:
        """Return the next action for a connection that has both admitted and waiting bodies."""
        if not self.is_blocked:
            was_awaited, self._awaits_ping = self._awaits_ping, True
            return Action.WAIT if was_awaited else Action.SEND_PING
        state = BlockageState.OVERDRAWN if has_overdraft else BlockageState.BLOCKED
        if state is not self._state:
            self._enter(state, now)
        is_late = now - self._since >= (OVERDRAFT_SECONDS if has_overdraft else OVERDRAFT_WAIT_SECONDS)
        return Action.REFUSE_WAITING if is_late else Action.WAIT

    def _enter(self, state: BlockageState, now: float) -> None:
        self._state, self._since = state, now
