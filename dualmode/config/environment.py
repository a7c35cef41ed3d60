"""Options from environment variables. DUALMODE_NAME overrides etcd's ETCD_NAME."""

from __future__ import annotations

import re
from collections.abc import Mapping

from dualmode.config import packaged
from dualmode.config.given import RawValue, ReadResult, Source, hint
from dualmode.config.ineffective import graded
from dualmode.config.options import OPTIONS
from dualmode.config.redaction import redacted
from dualmode.config.wrapping import trim, unquote

PREFIXES = ("ETCD_", "DUALMODE_")
#: Variables that etcd or the build reads although they match no flag. They are ignored without a warning.
_KNOWN_ELSEWHERE = frozenset({"ETCD_UNSUPPORTED_ARCH", "DUALMODE_COMPILED", "DUALMODE_REPOSITORY"})
#: As in etcd, no variable sets these options. Images and CI jobs export ETCD_VERSION to select a download.
_FLAGS_ONLY = ("help", "version")


def _intended_name(name: str, known: set[str]) -> str:
    """Return the name that a variable misspells, or "" as for those that Kubernetes and container images set."""
    import difflib  # slow to import, and rarely needed

    return "".join(difflib.get_close_matches(name, [other.partition("_")[2] for other in known], n=1, cutoff=0.9))


def _problem(text: str) -> str:
    """Return an error if an environment file left a comment or a carriage return in `text`, or else ""."""
    if text[:1] in ("'", '"'):
        return ""
    if "\r" in text:
        return "contains a carriage return; save the environment file with Unix line endings"
    if re.search(r"\s#", text):
        return f"{redacted(text)} contains a comment; in an environment file, put comments on their own line"
    return ""


def read_environment(environ: Mapping[str, str]) -> ReadResult:
    """Read the options set in `environ`. As in etcd, an empty variable counts as unset; so does a pair of empty quotes.

    Unknown variables cause a notice rather than an error, because Kubernetes injects names such as `ETCD_SERVICE_HOST`.
    """
    result = ReadResult()
    if not any(prefix in variable for variable in environ for prefix in PREFIXES):
        return result
    environ = {trim(variable): text for variable, text in environ.items()}  # the first name may carry a BOM
    known = {*_KNOWN_ELSEWHERE, *packaged.VARIABLES}
    for option in OPTIONS:
        known.update(option.variables)
        for variable in reversed(option.variables):
            text = environ.get(variable, "")
            if text and option.name in _FLAGS_ONLY:
                result.notices.append(f"{variable} is ignored: --{option.name} is only a flag")
            elif not option.is_secret and (problem := _problem(trim(text))):
                result.errors.append(f"{variable}: {problem}")
            elif unquote(trim(text)):
                result.given.append(RawValue(option, text, Source("environment", variable)))
    for variable in sorted(environ):
        if variable.startswith(PREFIXES) and ": " in variable:
            name, _, text = variable.partition(": ")
            corrected = redacted(f"{name}={text}")
            result.notices.append(f"{redacted(variable)}: invalid variable name; in a Compose list, write {corrected}")
            result.ineffective.append(graded(f"{name} is ignored: in a Compose list, write {name}=VALUE", name))
        elif variable.startswith(PREFIXES) and variable not in known:
            prefix, name = variable.partition("_")[0] + "_", variable.partition("_")[2]
            suggestion = hint(name, sorted(other.partition("_")[2] for other in known), prefix)
            result.notices.append(f"{variable}: unrecognized environment variable{suggestion}")
            if intended := _intended_name(name, known):
                result.ineffective.append(graded(result.notices[-1], intended))
    return result
