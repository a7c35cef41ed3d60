"""Properties of protobuf fields whose API differs between the supported versions of protobuf."""

from __future__ import annotations

from typing import Any


def is_repeated(field: Any) -> bool:
    """Return whether a field descriptor is a list. Newer versions of protobuf replace `label` with `is_repeated`."""
    try:
        return bool(field.is_repeated)
    except AttributeError:
        return bool(field.label == field.LABEL_REPEATED)
