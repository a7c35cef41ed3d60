"""Detection of a compiled build."""

from __future__ import annotations

from importlib.util import find_spec

_SPEC = find_spec("dualmode.http.native.server")
#: Whether the hot path is compiled (`make test-compiled`).
IS_COMPILED = _SPEC is not None and str(_SPEC.origin).endswith(".so")
