"""The intended differences between the compared servers, with their reasons.

Where etcd's releases differ, dualmode follows 3.6. Each rule matches as narrowly as possible, and a run counts how
often it was needed. Operations that cannot be compared at all are never generated; `NOT_GENERATED` lists them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from dualmode import errors
from tests.campaigns.differential.accounts import ROOT
from tests.campaigns.differential.compare import Outcome
from tests.campaigns.differential.operation import Operation

Applies = Callable[[Operation, Outcome, Outcome], bool]


@dataclass(frozen=True, slots=True)
class KnownDifference:
    """An intended difference. `applies` takes the operation, the older server's outcome and the newer one's."""

    name: str
    reason: str
    applies: Applies


def _has_unknown_sort_option(request: Any) -> bool:
    return request.sort_order not in range(3) or request.sort_target not in range(5)


def _sort_option(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    return (
        operation.method == "Range"
        and _has_unknown_sort_option(operation.request)
        and newer.text.endswith("invalid sort option")
    )


def _hash_revision(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    if operation.method != "HashKV" or older.response is None or newer.response is None:
        return False
    older_copy, newer_copy = type(older.response)(), type(newer.response)()
    older_copy.CopyFrom(older.response)
    newer_copy.CopyFrom(newer.response)
    newer_copy.hash_revision = 0
    for copy in (older_copy, newer_copy):
        copy.ClearField("header")
    return bool(newer.response.hash_revision) and older_copy.SerializeToString() == newer_copy.SerializeToString()


#: Methods that 3.5.1 serves to anyone and later releases only to an authenticated or authorized user. `operations.py`
#: sends only read-only calls as other users.
_RESTRICTED_LATER: Final = frozenset(
    ("Status", "MemberList", "Alarm", "MoveLeader", "Downgrade", "LeaseTimeToLive", "LeaseLeases")
)
_REFUSALS: Final = tuple(
    f"etcdserver: {text}" for text in ("permission denied", "user name is empty", "invalid auth token")
)


def _restricted_later(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    if operation.method not in _RESTRICTED_LATER or operation.user == ROOT:
        return False
    return newer.text in _REFUSALS and older.text not in _REFUSALS


def _authorizes_before_validation(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    is_match = operation.method == "MemberAdd" and operation.user != ROOT
    return is_match and older.text == "etcdserver: given member URLs are invalid" and newer.text in _REFUSALS


def _identity_before_validation(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    # JSON's field names make a transaction several times larger.
    is_large = operation.method in ("Put", "Txn") and operation.request.ByteSize() > 512
    is_invalid = older.code == errors.Code.INVALID_ARGUMENT
    return is_large and is_invalid and newer.text in (errors.USER_EMPTY.message, errors.INVALID_AUTH_TOKEN.message)


def _unrestricted_later(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    return operation.method == "AuthStatus" and older.text in _REFUSALS and newer.response is not None


def _root_role(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    if operation.method != "RoleGet" or operation.request.role != ROOT or not older.response or not newer.response:
        return False
    return not older.response.perm or [bytes(it.range_end) for it in newer.response.perm] == [b"\0"]


def _auth_prefix(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    is_match = operation.method in ("Hash", "HashKV", "Defragment", "Snapshot")
    return is_match and older.code == 2 and older.text.replace("auth: ", "etcdserver: ", 1) == newer.text in _REFUSALS


def _watch_refusal(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    if operation.method != "WatchCreate" or older.response is None or newer.response is None:
        return False
    return bool(
        all(it.response.created and it.response.canceled for it in (older, newer))
        and older.response.cancel_reason.endswith("permission denied")
        and newer.response.cancel_reason.endswith(_REFUSALS)
    )


def _cancelled_downgrade(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    is_match = operation.method == "Downgrade" and operation.request.action == operation.request.CANCEL
    return is_match and older.text == "etcdserver: no inflight downgrade job" and newer.response is not None


def _first_txn_error(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    put_errors = (errors.LEASE_NOT_FOUND.message, errors.KEY_NOT_FOUND.message)
    range_errors = (errors.COMPACTED.message, errors.FUTURE_REVISION.message)
    return operation.method == "Txn" and older.text in put_errors and newer.text in range_errors


def _forgotten_promotion(operation: Operation, older: Outcome, newer: Outcome) -> bool:
    is_match = operation.method == "MemberPromote" and older.text.startswith("no response")
    return is_match and newer.text == errors.MEMBER_NOT_FOUND.message


KNOWN: Final = (
    KnownDifference(
        "identity before validation",
        "dualmode identifies the caller before it converts a JSON request of over 4 KiB, which etcd validates first",
        _identity_before_validation,
    ),
    KnownDifference(
        "promotion without a response",
        "etcd never responds to a membership change that arrives before the previous one is applied",
        _forgotten_promotion,
    ),
    KnownDifference(
        "authorization added later",
        "3.5.1 does not authorize these calls; releases since CVE-2026-33413 and dualmode do",
        _restricted_later,
    ),
    KnownDifference(
        "order of MemberAdd checks",
        "etcd validates the URLs before it authorizes; dualmode does the reverse",
        _authorizes_before_validation,
    ),
    KnownDifference("AuthStatus for everyone", "3.7 serves AuthStatus without a token", _unrestricted_later),
    KnownDifference(
        "role root", "3.6 reports full access for the root role, 3.5.1 its granted permissions", _root_role
    ),
    KnownDifference("cancelled downgrade", "3.6 only logs that no downgrade was in progress", _cancelled_downgrade),
    KnownDifference(
        "unmapped refusal",
        "3.5 returns Maintenance auth errors as Unknown 'auth: ...'; 3.6 maps them",
        _auth_prefix,
    ),
    KnownDifference(
        "refused watch",
        "3.5.1 always reports permission denied with the next watch ID; later releases use -1 and the real cause",
        _watch_refusal,
    ),
    KnownDifference(
        "two errors in a Txn", "3.6 reports the first error; 3.5 reports a put's before a range's", _first_txn_error
    ),
    KnownDifference("hash_revision", "3.6 reports which revision HashKV hashed; 3.5 has no such field", _hash_revision),
    KnownDifference(
        "unknown sort option", "3.6 refuses unknown sort_order and sort_target; 3.4 and 3.5 ignore them", _sort_option
    ),
)

NOT_GENERATED: Final = {
    "an unknown sort_target with a known sort_order": "one such request crashes etcd 3.4 or 3.5 (nil sorter)",
    "ignore_value or ignore_lease in a Txn that also deletes": "etcd panics if the key is deleted first",
    "unknown sort options inside Txn": "3.6 refuses the whole Txn, so the stores would diverge",
    "watch from a negative revision": "3.5.24 and 3.6.6 cancel it, older ones replay what is left",
    "watch from exactly the compacted revision": "3.5.16 and 3.6 keep a tombstone there, older ones dropped it",
    "progress requests while events are in flight": "before 3.5.8, the response may overtake the events",
    "progress requests without watches, or with one at a future revision": "3.6 delays the response",
    "nested Txns, and prev_kv or leases in a Txn's puts, for users other than root": "3.5.1 does not check them",
    "open-ended watches for users other than root": "3.5.1 checks only the first key",
    "a watch that outlives its permission": "only dualmode cancels it",
    "a password for a user without one": "etcd discards it, and dualmode refuses it",
    "a duplicate watch ID without permission": "the refusal silences a 3.5.1's older watch",
    "reversed ranges for users other than root": "the result depends on the shape of etcd's interval tree",
    "more than 6 permissions in a role": "which of those with equal keys is replaced depends on etcd's unstable sort",
    "lease renewals for users other than root": "3.5.1 accepts them and dualmode does not, so the TTLs would differ",
    "Compact, LeaseLeases, lease changes without a token": "3.5.1 allows them; dualmode does not",
    "empty and reversed permission ranges": "3.5.8 and later refuse them",
    "tokens while auth is off": "3.5.1 still refuses old ones; later releases and dualmode ignore them",
    "alarms of an unknown type": "they crash etcd 3.5.1",
    "alarms while auth is on": "raising one disables the auth checks of etcd 3.5",
    "a transaction in a Txn while there is an alarm": "3.5.1 does not count nested puts against the quota",
    "locks and elections that wait, or with a lease of 0": "tests/system/interop/test_concurrency.py covers them",
    "valid downgrades": "the two servers have different versions",
    "a member that is added twice": "its ID depends on the time, so either the ID or the URL conflicts",
    "new URLs for a learner": "before 3.5.31, this makes it a voter",
    "a voter that is added": "the only member would lose its quorum",
    "HashKV at an old revision": "3.5.5 and later return hashes stored by compactions",
    "leases that expire": "the timing differs between servers; the lease tests cover expiry",
}


def explanation(operation: Operation, a: Outcome, b: Outcome) -> KnownDifference | None:
    for row in KNOWN:
        if row.applies(operation, a, b) or row.applies(operation, b, a):
            return row
    return None
