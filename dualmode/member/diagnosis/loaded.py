"""The path at which root reads what a member has loaded. `dualmode/loaded.py` builds the report."""

from __future__ import annotations

from typing import Final

LOADED_PATH: Final = "/status/loaded"
