"""Write many keys in transactions, each only if it has not changed since the write was planned."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.core.cluster import Cluster
from dualmode.client.status import CallError
from dualmode.ctl.keyspace.batching import in_accepted_batches, is_too_large
from dualmode.ctl.output.report import key_text

TXN: Final = "/etcdserverpb.KV/Txn"


class WriteOutcome(StrEnum):
    """What has become of a planned write. The values appear in the output."""

    PLANNED = "planned"
    SENT = "no response"
    DONE = "done"
    ALREADY_DONE = "already done"
    CONFLICT = "changed meanwhile"
    DIFFERENT = "has another value"
    LEASE_EXPIRED = "lease expired"
    TOO_LARGE = "too large"


@dataclass(slots=True)
class Write:
    """The write that gives one key a wanted state."""

    key: bytes
    #: The wanted value, or None to delete the key.
    value: bytes | None
    #: The wanted lease, or None to keep that of an existing key.
    lease: int | None
    #: The key's mod_revision when the write was planned, or 0 if it did not exist.
    seen_revision: int
    outcome: WriteOutcome = WriteOutcome.PLANNED

    @property
    def action(self) -> str:
        """The effect of the write: "create", "change" or "delete"."""
        return "delete" if self.value is None else "change" if self.seen_revision else "create"

    def describe(self) -> str:
        """Return the line that lists the write."""
        if self.outcome in (WriteOutcome.PLANNED, WriteOutcome.DONE):
            return f"{self.action} {key_text(self.key)}"
        return f"skip   {key_text(self.key)} ({self.outcome})"

    def add_to(self, transaction: pb.TxnRequest) -> None:
        """Make `transaction` perform the write, and fail if the key has changed."""
        transaction.compare.add(key=self.key, target=pb.Compare.MOD, mod_revision=self.seen_revision)
        if self.value is None:
            transaction.success.add().request_delete_range.key = self.key
        else:
            put = transaction.success.add().request_put
            put.key, put.value, put.lease, put.ignore_lease = self.key, self.value, self.lease or 0, self.lease is None

    def fill(self, transaction: pb.TxnRequest) -> None:
        """Make the empty `transaction` perform the write, or read the key if it has changed."""
        self.add_to(transaction)
        transaction.failure.add().request_range.key = self.key

    def outcome_of(self, response: pb.TxnResponse) -> WriteOutcome:
        """Interpret the response to the transaction of `fill`."""
        if response.succeeded:
            return WriteOutcome.DONE
        return self.outcome_if_changed(response.responses[0].response_range.kvs)

    def outcome_if_changed(self, kvs: Sequence[mvccpb.KeyValue]) -> WriteOutcome:
        """Return the outcome if the key has changed to `kvs`, which is empty if it was deleted."""
        is_wanted = kvs[0].value == self.value and self.lease in (None, kvs[0].lease) if kvs else self.value is None
        return WriteOutcome.ALREADY_DONE if is_wanted else WriteOutcome.CONFLICT


async def execute(
    cluster: Cluster, writes: Sequence[Write], progress: Callable[[int], None], is_dry_run: bool = False
) -> None:
    """Make the planned writes and record their outcomes. `progress` receives the number processed.

    A dry run lets the server check the permissions and sizes of the same transactions, which change nothing. Raises
    CallError.
    """
    planned = [write for write in writes if write.outcome is WriteOutcome.PLANNED]
    await in_accepted_batches(
        planned,
        lambda write: 3 * len(write.key) + len(write.value or b""),
        lambda batch: _commit(cluster, batch, is_dry_run),
        progress,
    )


def _request(writes: Sequence[Write], is_dry_run: bool) -> pb.TxnRequest:
    """Return the transaction for `writes`. A single write is not nested, so that it fits the lowest limits."""
    request = pb.TxnRequest()
    for write in writes:
        write.fill(request if len(writes) == 1 else request.success.add().request_txn)
    if is_dry_run:
        del request.compare[:]
        request.compare.add(key=writes[0].key, target="MOD", result="LESS", mod_revision=0)  # never true
    return request


async def _commit_together(cluster: Cluster, writes: Sequence[Write]) -> bool:
    """Make all writes if none of their keys has changed, and return whether that was so.

    That is the usual case, and costs the client and the members a fraction of a nested transaction for each key.
    """
    request = pb.TxnRequest()
    for write in writes:
        write.add_to(request)
    response: pb.TxnResponse = await cluster.call(TXN, request, pb.TxnResponse, repeatable=True)
    return response.succeeded


async def _commit(cluster: Cluster, writes: Sequence[Write], is_dry_run: bool) -> None:
    _record(writes, WriteOutcome.PLANNED if is_dry_run else WriteOutcome.SENT)
    try:
        # The comparisons make it safe to repeat either transaction.
        if len(writes) > 1 and not is_dry_run and await _commit_together(cluster, writes):
            _record(writes, WriteOutcome.DONE)
            return
        response = await cluster.call(TXN, _request(writes, is_dry_run), pb.TxnResponse, repeatable=True)
    except CallError as error:
        half = len(writes) // 2
        # One expired lease fails the whole transaction, and the error does not name it. Halving finds the writes that
        # it concerns, and makes the others.
        if error.known is errors.LEASE_NOT_FOUND and half:
            await _commit(cluster, writes[:half], is_dry_run)
            await _commit(cluster, writes[half:], is_dry_run)
        elif error.known is errors.LEASE_NOT_FOUND:
            _record(writes, WriteOutcome.LEASE_EXPIRED)
        elif is_too_large(error) and not half:
            _record(writes, WriteOutcome.TOO_LARGE)
        else:
            if not error.is_outage:
                _record(writes, WriteOutcome.PLANNED)
            raise
        return
    if not is_dry_run:
        results = [response] if len(writes) == 1 else [nested.response_txn for nested in response.responses]
        for write, result in zip(writes, results, strict=True):
            write.outcome = write.outcome_of(result)


def _record(writes: Sequence[Write], outcome: WriteOutcome) -> None:
    for write in writes:
        write.outcome = outcome
