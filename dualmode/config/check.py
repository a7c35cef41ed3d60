"""Validation of option values, individually and in combination. Errors use etcd's wording where etcd has one.

All checks run, so that every error is reported together. A check is skipped if one of its options failed to parse.
"""

from __future__ import annotations

from typing import Final

from dualmode.config.checks import addresses, client_limits, member, proxy, tls
from dualmode.config.option import Mode
from dualmode.config.values import Values

_ALL: Final = tuple(one for subject in (addresses, member, client_limits, tls, proxy) for one in subject.CHECKS.all)


def check(values: Values, mode: Mode) -> list[str]:
    """Return every validation error for `mode`, each prefixed with the sources of the options involved."""
    errors = []
    for one in _ALL:
        if mode in one.modes and values.are_valid(*one.options):
            sources = dict.fromkeys(str(values.source(name)) for name in one.options if values.is_given(name))
            where = f"{', '.join(sources)}: " if sources else ""
            errors += [where + text for text in one.run(values)]
    return errors
