"""The `make-mirror` command, which copies keys to another cluster and then replicates their changes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import Any, Final

import trio

from dualmode import limits
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.api.key_range import prefix_end
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.watching import Responses
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, number, text
from dualmode.ctl.commands.claims import UNLIMITED_TIMEOUT_SECONDS
from dualmode.ctl.commands.key_ranges import as_bytes
from dualmode.ctl.commands.keys import range_of
from dualmode.ctl.errors import bad_arguments, check_count
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession, concurrent_command
from dualmode.ctl.keyspace.batching import batches
from dualmode.ctl.tls.own_certificates import WARNING_SECONDS, OwnCertificates

#: Keys per page of the initial copy.
_PAGE_KEYS: Final = 1000
#: A member's default limits on a transaction, less a margin for the header that it adds.
_MAX_OPERATIONS: Final = limits.MAX_TXN_OPERATIONS
_MAX_BYTES: Final = limits.MAX_REQUEST_BYTES - 1024
_REPORT_INTERVAL_SECONDS: Final = 30


@concurrent_command
async def mirror(session: ConcurrentSession, words: tuple[str, ...], **flags: Any) -> None:
    """Mirror keys to the destination until interrupted."""
    check_count(words, 1, "make-mirror takes one destination argument")
    if flags["no_dest_prefix"] and flags["dest_prefix"]:
        raise bad_arguments("`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one")
    source_prefix = as_bytes(flags["prefix"])
    target_prefix = b"" if flags["no_dest_prefix"] else as_bytes(flags["dest_prefix"]) or source_prefix
    destination_options = {
        name.removeprefix("dest_"): value for name, value in flags.items() if name in _DESTINATION_FLAGS
    }
    target_session = ConcurrentSession(session.options.with_changes(endpoints=words[0], **destination_options))
    async with (
        session.connected() as source,
        target_session.connected() as target,
        trio.open_nursery() as nursery,
    ):
        source.timeout = target.timeout = UNLIMITED_TIMEOUT_SECONDS
        copied = MirroredCount()
        nursery.start_soon(_report_count, session, copied)
        for one in (session, target_session):
            nursery.start_soon(_warn_of_expiry, one)
        async for operations in _changes(source, source_prefix, target_prefix, flags["rev"]):
            for batch in batches(operations, flags["max_txn_ops"], _MAX_BYTES):
                # Only the mirror writes to these keys, so repeating the transaction is safe.
                request = pb.TxnRequest(success=batch)
                await target.call("/etcdserverpb.KV/Txn", request, pb.TxnResponse, repeatable=True)
                copied.keys += len(batch)


class MirroredCount:
    """The number of changes written to the destination."""

    def __init__(self) -> None:
        self.keys = 0


async def _warn_of_expiry(session: ConcurrentSession) -> None:
    certificates = OwnCertificates(session)
    while True:
        certificates.warn(session.warn)
        await trio.sleep(WARNING_SECONDS)


async def _report_count(session: ConcurrentSession, copied: MirroredCount) -> None:
    while True:
        await trio.sleep(_REPORT_INTERVAL_SECONDS)
        session.write(b"%d\n" % copied.keys)


async def _changes(
    source: Cluster, prefix: bytes, target_prefix: bytes, start_revision: int
) -> AsyncIterator[list[pb.RequestOp]]:
    """Yield batches of operations: first a paginated copy at one revision, then each later revision's changes.

    As in etcdctl, a `start_revision` of 1 or less makes the full copy, because that history may have been compacted.
    """
    key, end = (prefix, prefix_end(prefix)) if prefix else (b"\0", b"\0")
    first, revision = key, max(start_revision - 1, 0)
    copies_all = not revision
    while copies_all:
        page = await range_of(source, first, range_end=end, limit=_PAGE_KEYS, revision=revision)
        revision = revision or page.header.revision
        yield [_put(kv, prefix, target_prefix) for kv in page.kvs]
        if not page.more:
            break
        first = page.kvs[-1].key + b"\0"
    responses = Responses(source, key, end, revision + 1)
    while (response := await responses.next()) is not None:
        for operations in _by_revision(response.events, prefix, target_prefix):
            yield operations


def _by_revision(events: Iterable[mvccpb.Event], prefix: bytes, target_prefix: bytes) -> list[list[pb.RequestOp]]:
    """Group events into one batch per source revision, so that no batch changes a key twice."""
    groups: dict[int, list[pb.RequestOp]] = {}
    for event in events:
        if event.type:
            request = pb.DeleteRangeRequest(key=target_prefix + event.kv.key[len(prefix) :])
            operation = pb.RequestOp(request_delete_range=request)
        else:
            operation = _put(event.kv, prefix, target_prefix)
        groups.setdefault(event.kv.mod_revision, []).append(operation)
    return list(groups.values())


def _put(kv: mvccpb.KeyValue, prefix: bytes, target_prefix: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=target_prefix + kv.key[len(prefix) :], value=kv.value))


_DESTINATION_FLAGS: Final = {
    "dest_cert",
    "dest_key",
    "dest_cacert",
    "dest_insecure_transport",
    "dest_user",
    "dest_password",
}
MAKE_MIRROR: Final = Command(
    "make-mirror",
    mirror,
    "DESTINATION",
    help="""Copy keys to the cluster at DESTINATION and replicate their changes, printing the count every 30 s.

The copy is not a standby. Leases are dropped, so locks and leader keys in the copy do not expire once the mirror \
stops. Revisions and versions differ, and users are not copied. A large revision is split into several \
transactions, so the copy can show half of one. After a restart of the mirror, keys that were deleted meanwhile \
stay in the copy.""",
    flags=[
        text("prefix", "Mirror only keys with this prefix."),
        text("dest-prefix", "Prefix that replaces --prefix at the destination."),
        boolean("no-dest-prefix", "Remove --prefix from the keys at the destination."),
        number("rev", "Skip the initial copy and mirror changes from this revision on."),
        number(
            "max-txn-ops", "Maximum number of operations per transaction at the destination.", _MAX_OPERATIONS, lowest=1
        ),
        text("dest-cert", "Path to the client certificate for the destination.", role="input"),
        text("dest-key", "Path to the private key for --dest-cert.", role="input"),
        text("dest-cacert", "Path to the CA bundle that verifies the destination.", role="input"),
        boolean(
            "dest-insecure-transport", "Use plain HTTP for a destination without a scheme or TLS files.", default=True
        ),
        text("dest-user", "User for the destination, as NAME or NAME:PASSWORD."),
        text("dest-password", "The password of --dest-user."),
    ],
)
