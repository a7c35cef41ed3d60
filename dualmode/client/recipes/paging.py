"""Reading a prefix at one revision, in pages that shrink to fit the server's limits on a range."""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.status import CallError
from dualmode.client.values import prefix_interval

#: A few large values must not slow down the rest, so a page grows again after this many were accepted in a row.
_PAGES_BEFORE_GROWTH: Final = 32


class Pages:
    """The pages of one prefix."""

    def __init__(self, cluster: Cluster, prefix: bytes, page_keys: int, revision: int = 0) -> None:
        """A `revision` of 0 is that of the first page."""
        first, end = prefix_interval(prefix)
        self._cluster = cluster
        self.request = pb.RangeRequest(key=first, range_end=end, limit=page_keys, revision=revision)
        self._page_keys = page_keys
        self._accepted = 0
        #: A page that has been read elsewhere, and the key at which its range has ended early, if it has.
        self._prefetched: tuple[pb.RangeResponse, bytes | None] | None = None
        self.has_more = True

    @property
    def revision(self) -> int:
        """The revision that is being read, or 0 before the first page has chosen it."""
        return self.request.revision

    def begin_with(self, page: pb.RangeResponse, range_end: bytes | None) -> None:
        """Supply the first page, as read in a transaction. `range_end` is None if it covered the whole prefix."""
        self._prefetched = page, range_end

    async def read(self, timeout: float | None = None) -> pb.RangeResponse:
        """Return the next page. Raises CallError."""
        page, range_end = self._prefetched or (await self._fetch(timeout), None)
        request, self._prefetched = self.request, None
        request.revision = request.revision or page.header.revision
        if (following := page.kvs[-1].key + b"\0" if page.more else range_end) is not None:
            request.key = following
        self.has_more = following is not None
        return page

    async def _fetch(self, timeout: float | None) -> pb.RangeResponse:
        request = self.request
        if self._accepted == _PAGES_BEFORE_GROWTH:
            request.limit, self._accepted = min(2 * request.limit, self._page_keys), 0
        while True:
            try:
                page = await self._cluster.read(request, timeout)
            except CallError as error:
                if request.limit == 1 or not error.is_too_large:
                    raise
                request.limit, self._accepted = request.limit // 2, 0
            else:
                self._accepted += 1
                return page
