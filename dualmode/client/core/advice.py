"""Decides: what a program can do about an error that a call ended with. It stands below the error in a traceback."""

from __future__ import annotations

from typing import Final

from dualmode import errors
from dualmode.client.status import CallError
from dualmode.errors import Code

#: Text in etcd's message -> what to do.
_OF_MESSAGE: Final = {
    errors.USER_EMPTY.message: "Users are turned on: give the client user= and password=.",
    errors.AUTH_FAILED.message: "Look at user= and password=.",
    errors.PERMISSION_DENIED.message: "A role of the user must allow it: etcd.users.allow(role, key, prefix=True).",
    errors.NO_SPACE.message: "Compact, defragment, then etcd.disarm(); or start the members with a larger quota.",
    errors.NO_LEADER.message: "More than half of the members must run and reach each other.",
    errors.COMPACTED.message: "Read at a newer revision, or without one.",
    errors.LEASE_NOT_FOUND.message: "The lease has ended; ask for a new one.",
    "CERTIFICATE_VERIFY_FAILED": (
        "Name the authority of the certificate in ca_file=, and in server_name= a name that it has, "
        "if it has not the endpoint's."
    ),
    "[SSL: ": "If the server speaks without TLS there, write http://.",
    "onnection refused": "Nobody listens there. Clients are served on port 2379, unless a member was told otherwise.",
    "ame or service not known": "No such host.",
}
_OF_CODE: Final = {
    Code.DEADLINE_EXCEEDED: "Nobody has answered in time. A write may have been done; timeout= gives calls more time.",
}


def advice(error: CallError, is_plain: bool) -> str:
    """Empty where there is nothing to say. `is_plain`: the call went without TLS."""
    for text, what in _OF_MESSAGE.items():
        if text in error.message:
            return what
    if is_plain and error.code == Code.UNAVAILABLE and not error.message.startswith("etcdserver:"):
        return "If the server speaks TLS, write https://, and name the authority of its certificate in ca_file=."
    return _OF_CODE.get(error.code, "")
