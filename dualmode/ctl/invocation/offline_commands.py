"""The decorator for commands that work on data directories rather than on a running member."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from dualmode.ctl.errors import CommandError
from dualmode.ctl.invocation.call import Call
from dualmode.ctl.terminal.termination import clean_up_on_signal
from dualmode.errors import StartError


def offline(function: Callable[..., None]) -> Callable[..., None]:
    """Adapt a function whose first argument is the data directory tools for use as `Command.run`.

    A StartError exits with status 1, as in etcdutl. SIGTERM and SIGHUP raise an exception, so that partial output is
    removed.
    """

    @functools.wraps(function)
    @clean_up_on_signal()
    def run(call: Call, *words: Any, **flags: Any) -> None:
        try:
            function(call.load_data_dirs(), *words, **flags)
        except StartError as error:
            raise CommandError(str(error)) from None

    return run
