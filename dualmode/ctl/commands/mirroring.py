"""Does: `make-mirror`: copies keys to another cluster, and goes on with what changes, at whichever members answer."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

import trio

from dualmode import limits
from dualmode.api import etcdserverpb as pb
from dualmode.api.key_range import prefix_end
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.watching import Responses
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import number, switch, text
from dualmode.ctl.commands.holding import PATIENCE_SECONDS
from dualmode.ctl.commands.intervals import as_bytes
from dualmode.ctl.commands.keys import range_of
from dualmode.ctl.concurrent_session import ConcurrentSession, concurrent_command
from dualmode.ctl.faults import bad_arguments, check_count

#: Keys of one page.
_PAGE_KEYS: Final = 1000
#: What a member takes in one transaction by default. Of the bytes some are for what it adds itself.
_MAX_OPERATIONS: Final = limits.MAX_TXN_OPERATIONS
_MAX_BYTES: Final = limits.MAX_REQUEST_BYTES - 1024
#: How much longer an operation is within a transaction: its tag and its length.
_FRAME_BYTES: Final = 5
_TELL_SECONDS: Final = 30


@concurrent_command
async def mirror(session: ConcurrentSession, words: tuple[str, ...], **flags: Any) -> None:
    """Copies until it is interrupted."""
    check_count(words, 1, "make-mirror takes one destination argument")
    if flags["no_dest_prefix"] and flags["dest_prefix"]:
        raise bad_arguments("`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one")
    source_prefix = as_bytes(flags["prefix"])
    target_prefix = b"" if flags["no_dest_prefix"] else as_bytes(flags["dest_prefix"]) or source_prefix
    there = {name.removeprefix("dest_"): value for name, value in flags.items() if name in _OF_THE_TARGET}
    target_session = ConcurrentSession(session.options.but(endpoints=words[0], **there))
    async with (
        session.connected() as source,
        target_session.connected() as target,
        trio.open_nursery() as nursery,
    ):
        source.timeout = target.timeout = PATIENCE_SECONDS
        copied = Copied()
        nursery.start_soon(_tell, session, copied)
        async for operations in _changes(source, source_prefix, target_prefix, flags["rev"]):
            for part in in_parts(operations, flags["max_txn_ops"], _MAX_BYTES):
                # Nobody else writes there, so that to do it twice is as good as once.
                request = pb.TxnRequest(success=part)
                await target.call("/etcdserverpb.KV/Txn", request, pb.TxnResponse, repeatable=True)
                copied.keys += len(part)


def in_parts(operations: list[Any], most: int, most_bytes: int) -> Iterator[list[Any]]:
    """The operations in their order, as few transactions: so many in each, of so many bytes. One that is larger by
    itself goes alone: the target may take it."""
    part: list[Any] = []
    part_bytes = 0
    for operation in operations:
        size_bytes = operation.ByteSize() + _FRAME_BYTES
        if part and (len(part) == most or part_bytes + size_bytes > most_bytes):
            yield part
            part, part_bytes = [], 0
        part.append(operation)
        part_bytes += size_bytes
    if part:
        yield part


class Copied:
    """How many changes have arrived."""

    def __init__(self) -> None:
        self.keys = 0


async def _tell(session: ConcurrentSession, copied: Copied) -> None:
    while True:
        await trio.sleep(_TELL_SECONDS)
        session.write(b"%d\n" % copied.keys)


async def _changes(
    source: Cluster, prefix: bytes, target_prefix: bytes, start_revision: int
) -> AsyncIterator[list[Any]]:
    """Operations for the target: first for what is there, page by page as of one revision, then for what happens. From
    revision 1 on is all of it, as etcdctl has it: the history may not go back so far."""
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


def _by_revision(events: Any, prefix: bytes, target_prefix: bytes) -> list[list[Any]]:
    """What was one transaction there is one here: no key is changed twice in it."""
    groups: dict[int, list[Any]] = {}
    for event in events:
        if event.type:
            request = pb.DeleteRangeRequest(key=target_prefix + event.kv.key[len(prefix) :])
            operation = pb.RequestOp(request_delete_range=request)
        else:
            operation = _put(event.kv, prefix, target_prefix)
        groups.setdefault(event.kv.mod_revision, []).append(operation)
    return list(groups.values())


def _put(kv: Any, prefix: bytes, target_prefix: bytes) -> Any:
    return pb.RequestOp(request_put=pb.PutRequest(key=target_prefix + kv.key[len(prefix) :], value=kv.value))


_OF_THE_TARGET: Final = {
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
    help="Copies keys to the cluster at DESTINATION, and goes on with what changes; says every 30 seconds how many.",
    flags=[
        text("prefix", "Keys that begin so."),
        text("dest-prefix", "What they begin with there."),
        switch("no-dest-prefix", "They begin with nothing there: the prefix is taken away."),
        number("rev", "Changes from this revision on, and not what is there."),
        number("max-txn-ops", "Changes at once.", _MAX_OPERATIONS, lowest=1),
        text("dest-cert", "Certificate to show there."),
        text("dest-key", "Its key."),
        text("dest-cacert", "Authorities to verify it by."),
        switch("dest-insecure-transport", "Speak without TLS there.", default=True),
        text("dest-user", "NAME:PASSWORD there."),
        text("dest-password", "The password of --dest-user."),
    ],
)
