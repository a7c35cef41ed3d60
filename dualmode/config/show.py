"""Output of `dualmode config`: every option of a mode, with its value and source."""

from __future__ import annotations

import json
from typing import Final

from dualmode.config.kinds import choice
from dualmode.config.load import Loaded
from dualmode.config.option import Mode, Option
from dualmode.config.options import OPTIONS

_OPTION: Final = Option("write-out", choice("table", "json"), "table", "Output format.", aliases=("w",))
#: The flags that only `dualmode config` has.
WRITE_OUT: Final = dict.fromkeys(_OPTION.names, _OPTION)
#: Flags that exit before the configuration is shown.
_HIDDEN: Final = frozenset({"help", "version"})


def show(loaded: Loaded, mode: Mode) -> str:
    """Format the configuration as a table or as a JSON list, depending on `--write-out`."""
    rows = [
        (option.name, loaded.values.show(option), str(loaded.values.source(option.name)))
        for option in OPTIONS
        if mode in option.modes and not option.ignored and option.name not in _HIDDEN
    ]
    if loaded.extra["write-out"] == "json":
        return json.dumps([{"name": name, "value": value, "source": source} for name, value, source in rows], indent=2)
    widths = [max(len(row[column]) for row in rows) for column in (0, 1)]
    return "\n".join(f"{name:{widths[0]}}  {value:{widths[1]}}  {source}".rstrip() for name, value, source in rows)
