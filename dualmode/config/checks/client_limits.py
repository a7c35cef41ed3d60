"""Validation of the client limit options."""

from __future__ import annotations

from ipaddress import ip_network

from dualmode.config.checks.registry import Checks, Errors
from dualmode.config.option import BOTH
from dualmode.config.values import Values

CHECKS = Checks()
_checks = CHECKS.of


@_checks("unlimited-clients", modes=BOTH)
def _networks(values: Values) -> Errors:
    """Reject malformed addresses and networks, which would otherwise be treated as user names."""
    for name in values["unlimited-clients"]:
        if "/" in name or name.replace(".", "").isdigit():
            try:
                ip_network(name, strict=False)
            except ValueError:
                yield f'"{name}" is not a valid IP address or network, such as 10.0.0.7 or 10.1.0.0/16'
