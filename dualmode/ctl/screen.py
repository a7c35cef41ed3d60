"""A full-screen terminal display that restores the previous contents on exit."""

from __future__ import annotations

import os
import sys
import termios
import tty
from collections.abc import Sequence
from types import TracebackType
from typing import Any, Final

import trio

#: Escape sequences that enter and leave the alternate screen, hiding the cursor meanwhile.
_BEGIN: Final = "\x1b[?1049h\x1b[?25l"
_END: Final = "\x1b[?25h\x1b[?1049l"
_TO_THE_TOP: Final = "\x1b[H"
_CLEAR_LINE: Final = "\x1b[K"
_CLEAR_BELOW: Final = "\x1b[J"


class Screen:
    """A context manager that takes over the terminal and reads key presses without echo."""

    def __init__(self) -> None:
        self._keys = sys.stdin.fileno() if sys.stdin is not None and sys.stdin.isatty() else None
        self._mode_before: list[Any] = []

    def __enter__(self) -> Screen:
        if self._keys is not None:
            self._mode_before = termios.tcgetattr(self._keys)
            tty.setcbreak(self._keys)
        self._write(_BEGIN)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._write(_END)
        if self._keys is not None:
            termios.tcsetattr(self._keys, termios.TCSADRAIN, self._mode_before)

    @property
    def columns(self) -> int:
        """The current width of the terminal."""
        return os.get_terminal_size(sys.stdout.fileno()).columns or 80

    def show(self, lines: Sequence[str]) -> None:
        """Replace the screen's contents with `lines`."""
        self._write(_TO_THE_TOP + "\n".join(line + _CLEAR_LINE for line in lines) + _CLEAR_BELOW)

    async def is_left(self, seconds: float) -> bool:
        """Wait up to `seconds` and return whether the user pressed q or input was closed."""
        with trio.move_on_after(seconds):
            while self._keys is not None:
                await trio.lowlevel.wait_readable(self._keys)
                if b"q" in (pressed := os.read(self._keys, 64)) or not pressed:
                    return True
            await trio.sleep_forever()
        return False

    def _write(self, text: str) -> None:
        sys.stdout.write(text)
        sys.stdout.flush()
