"""Remedies for common errors, attached to an EtcdError as a note so that they appear in its traceback."""

from __future__ import annotations

from typing import Final

from dualmode import errors
from dualmode.client.allowed_addresses import OTHER_CLUSTER
from dualmode.client.status import CallError
from dualmode.errors import Code

#: Part of an error message -> the remedy.
_BY_MESSAGE: Final = {
    errors.USER_EMPTY.message: "Authentication is enabled: pass user= and password= to the client.",
    errors.AUTH_FAILED.message: "Check user= and password=.",
    errors.PERMISSION_DENIED.message: "Grant one of the user's roles access with users.grant_permission().",
    errors.NO_SPACE.message: (
        "Call compact(), defragment() and disarm(), or restart the members with a larger quota. `dualmode ctl du` "
        "shows what uses the space."
    ),
    errors.NO_LEADER.message: "More than half of the members must be running and able to reach each other.",
    errors.NOT_LEADER.message: "Only the leader serves this call: add its client URL to the endpoints.",
    errors.COMPACTED.message: "Read at a newer revision, or without one.",
    errors.LEASE_NOT_FOUND.message: "The lease has expired or was revoked; grant a new one.",
    "certificate verify failed": (
        "Pass the CA certificate as ca_file=. If the server's certificate is for another name, pass server_name=."
    ),
    OTHER_CLUSTER: "Check that the endpoints, and the URLs that the members advertise, lead to one cluster.",
    "wrong version number": "If the server does not use TLS on this port, use http://.",
    "onnection refused": "No server is listening at this address. The default client port is 2379.",
    "ame or service not known": "The endpoint's host name could not be resolved.",
}


def advice(error: CallError, is_plain: bool) -> str:
    """Return the remedy for an error, or "" if none is known. `is_plain` says that the call did not use TLS."""
    for text, remedy in _BY_MESSAGE.items():
        if text in error.message:
            return remedy
    if is_plain and error.code == Code.UNAVAILABLE and not error.message.startswith("etcdserver:"):
        return "If the server uses TLS, use https:// and pass its CA certificate as ca_file=."
    if error.code == Code.DEADLINE_EXCEEDED:
        return "No member responded in time. A write may still have been applied. Pass timeout= to allow more time."
    return ""
