"""Read the keys and the history of a range through the public API, in pages, from dualmode or etcd."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from time import monotonic
from typing import Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.watching import Responses
from dualmode.client.status import CallError
from dualmode.ctl.commands.keys import range_of
from dualmode.ctl.errors import CommandError, as_command_error
from dualmode.ctl.progress import print_status
from dualmode.errors import Code

#: The size of the next page is estimated from the previous one, to keep responses near `_PAGE_BYTES`.
_PAGE_BYTES: Final = 4 << 20
_FIRST_PAGE_KEYS: Final = 10
_MAX_PAGE_KEYS: Final = 2000

#: The silence after which a watch is asked whether it has sent everything.
_QUIET_SECONDS: Final = 0.1
#: etcd before 3.4.31 and 3.5.13 confirms that even if it has not, so a longer silence must serve as evidence.
_OLD_ETCD: Final = re.compile(r"3\.([0-3]\.\d+|4\.([12]?\d|30)|5\.(\d|1[0-2]))")
_OLD_ETCD_QUIET_SECONDS: Final = 2.0
_MAX_SILENCE_SECONDS: Final = 120.0


class History:
    """The present and earlier states of one range. Every method raises CallError."""

    def __init__(self, cluster: Cluster, key: bytes, range_end: bytes) -> None:
        self._cluster = cluster
        self._key = key
        self._range_end = range_end

    async def current_revision(self) -> int:
        """Return the cluster's revision."""
        return (await range_of(self._cluster, self._key, count_only=True)).header.revision

    async def oldest_revision(self) -> int:
        """Return the oldest revision that can be read. The API does not report it, so this is a binary search."""
        low, high = 1, await self.current_revision()
        while low < high:
            middle = (low + high) // 2
            try:
                await range_of(self._cluster, self._key, count_only=True, revision=middle)
                high = middle
            except CallError as error:
                if error.message != errors.COMPACTED.message:
                    raise
                low = middle + 1
        return low

    async def pages(self, revision: int) -> AsyncIterator[Sequence[mvccpb.KeyValue]]:
        """Yield the keys as they were at `revision`, in order."""
        key, limit = self._key, _FIRST_PAGE_KEYS
        while True:
            try:
                page = await range_of(self._cluster, key, range_end=self._range_end, limit=limit, revision=revision)
            except CallError as error:
                if limit <= _FIRST_PAGE_KEYS or error.code not in (Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED):
                    raise
                limit = _FIRST_PAGE_KEYS  # The values may be much larger than those of the previous page.
                continue
            yield page.kvs
            if not page.more:
                return
            key = page.kvs[-1].key + b"\0"
            limit = max(1, min(_MAX_PAGE_KEYS, 4 * limit, limit * _PAGE_BYTES // page.ByteSize()))

    async def events(self, after: int, until: int) -> AsyncIterator[Sequence[mvccpb.Event]]:
        """Yield the changes after the revision `after`, up to and including `until`, in order."""
        if after >= until:
            return
        quiet_seconds = await self._quiet_seconds()
        responses = Responses(self._cluster, self._key, self._range_end, after + 1)
        try:
            await responses.begin()
            received_at = monotonic()
            while responses.next_revision <= until:
                try:
                    events = (await responses.next(monotonic() + quiet_seconds)).events
                except TimeoutError:
                    if monotonic() - received_at > _MAX_SILENCE_SECONDS:
                        raise CallError(Code.DEADLINE_EXCEEDED, "the server stopped sending the history") from None
                    await responses.request_progress()
                    continue
                if events and events[-1].kv.mod_revision > until:
                    events = [event for event in events if event.kv.mod_revision <= until]
                yield events
                received_at = monotonic()
        finally:
            responses.close()

    async def _quiet_seconds(self) -> float:
        path = "/etcdserverpb.Maintenance/Status"
        try:
            version = (await self._cluster.call(path, pb.StatusRequest(), pb.StatusResponse, repeatable=True)).version
        except CallError as error:
            if error.code != Code.PERMISSION_DENIED:  # Only recent versions and proxies restrict this call.
                raise
            return _QUIET_SECONDS
        if not _OLD_ETCD.fullmatch(version):
            return _QUIET_SECONDS
        print_status(f"warning: etcd {version} does not mark the end of its history, so changes may be missing")
        return _OLD_ETCD_QUIET_SECONDS


@contextmanager
def with_remedies(operation: str, permission: str, if_compacted: str) -> Iterator[None]:
    """Turn a CallError into one line that names `operation`, the cause and the remedy.

    `permission` is what the operation needs, such as "read". `if_compacted` is the remedy for a compacted revision.
    """
    remedies = {
        errors.COMPACTED.message: if_compacted,
        errors.FUTURE_REVISION.message: "`dualmode ctl changes` lists the revisions",
        errors.PERMISSION_DENIED.message: f"choose a narrower range, or grant one of the user's roles {permission} "
        "permission for all of it with `dualmode ctl role grant-permission`",
        errors.USER_EMPTY.message: "authentication is enabled, so specify --user",
        errors.AUTH_FAILED.message: "check --user and --password",
        errors.NO_SPACE.message: "free some space and disarm the alarm; `dualmode ctl du` shows what uses it",
    }
    try:
        yield
    except CallError as error:
        remedy = f"; {remedies[error.message]}" if error.message in remedies else ""
        raise CommandError(f"cannot {operation}: {error.message}{remedy}", as_command_error(error).code) from None
