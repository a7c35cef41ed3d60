"""The limits `--max-range-keys` and `--max-range-bytes`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.errors import RANGE_LIMITS, LimitReached

_KEYS: Final = RANGE_LIMITS + "keys"
_BYTES: Final = RANGE_LIMITS + "bytes"


class RangeLimit:
    """Limits on the keys of one range and on the bytes of one response. 0 means no limit.

    A response with a single record is never refused, because the client could not ask for less. `on_refusal` is called
    with the name of the option that was exceeded.
    """

    def __init__(self, max_keys: int, max_bytes: int, on_refusal: Callable[[str], None] = lambda option: None) -> None:
        self._on_refusal = on_refusal
        self._max_keys = max_keys
        self._max_bytes = max_bytes
        #: Whether any limit is set. Otherwise readers need not count.
        self.is_on = bool(max_keys or max_bytes)
        #: The number of refused requests, by option.
        self.refusals = {_KEYS: 0, _BYTES: 0}

    def allows(self, keys: int, size_bytes: int) -> bool:
        """Return whether a range of this size is within the limits."""
        return keys <= 1 or not (0 < self._max_keys < keys or 0 < self._max_bytes < size_bytes)

    def check(self, keys: int, size_bytes: int, other_keys: int = 0, other_bytes: int = 0) -> None:
        """Raise `LimitReached` if what a range has read so far exceeds a limit.

        `other_keys` and `other_bytes` describe the earlier ranges of the same transaction.
        """
        if 0 < self._max_keys < keys:
            raise self._refusal(_KEYS, f"a range may return {self._max_keys} keys")
        if keys + other_keys > 1 and 0 < self._max_bytes < size_bytes + other_bytes:
            raise self._refusal(_BYTES, f"the ranges of a request may return {self._max_bytes} bytes")

    def _refusal(self, option: str, allowed: str) -> LimitReached:
        self.refusals[option] += 1
        self._on_refusal(option)
        return LimitReached(option, f"{allowed}; paginate with a limit")


NO_LIMIT: Final = RangeLimit(0, 0)
