"""The client's side of the steps of a restore, which `member/restore/` describes."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import IO, Final

from dualmode.api import dualmodepb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import finish
from dualmode.client.status import CallError
from dualmode.ctl.errors import CommandError
from dualmode.ctl.invocation.session import BLOCKING_LINK, Session
from dualmode.ctl.output.go_strings import format_size
from dualmode.ctl.terminal.progress import ProgressPrinter, print_status
from dualmode.errors import Code

#: The revision of a cluster in which no key was ever written.
FIRST_REVISION: Final = 1
#: A member accepts a request of this size whatever its --max-request-bytes.
_CHUNK_BYTES: Final = 500 * 1024
#: The most chunks that are in flight at once, so that the command and all members work at the same time.
_WINDOW_CHUNKS: Final = 6
_POLL_SECONDS: Final = 0.1
#: Each question takes some milliseconds from the loading, so the pauses between them grow by this factor, up to 1 s.
_POLL_GROWTH: Final = 1.2
_CALL_SECONDS: Final = 20.0
#: Members start within this time, so only a longer wait is reported with its cause and remedies.
_USUAL_WAIT_SECONDS: Final = 30.0
#: A chunk arrives in this time over a link of 40 kbit/s.
_CHUNK_SECONDS: Final = 120.0
#: Another chunk is put in flight only while they take less than this. They share the link, so each takes longer then.
_QUICK_CHUNK_SECONDS: Final = 2.0
_UNCHANGED: Final = "This command has changed no data. Preview it again before you repeat it"

Request = dualmodepb.RestoreRequest
Response = dualmodepb.RestoreResponse
Completed = dualmodepb.CompletedRestore


async def step(cluster: Cluster, request: Request) -> Response:
    """Perform one step. Raises CallError, and CommandError if the endpoint has no such command."""
    seconds = _CHUNK_SECONDS if request.action == Request.UPLOAD and request.data else _CALL_SECONDS
    try:
        response: Response = await cluster.call(
            "/dualmodepb.Restore/Step", request, Response, repeatable=True, timeout=seconds
        )
    except CallError as error:
        if error.code != Code.UNIMPLEMENTED:
            raise
        raise CommandError(
            f"the endpoint cannot restore ({error}). It must be a member, or a proxy without a namespace, of dualmode "
            "0.13 or later. For etcd, write a file with `dualmode backup prepare LOCATION --output FILE`"
        ) from None
    return response


def problems_in(response: Response) -> str:
    """Return why members cannot take part, or "" if all can."""
    return ". ".join(f"member {one.name} cannot take part: {one.error}" for one in response.members if one.error)


async def step_patiently(cluster: Cluster, request: Request, wait_seconds: float) -> Response:
    """Repeat a step while a member is absent or busy. Raises CallError, and CommandError if one cannot take part."""
    began, is_reported, is_explained = time.monotonic(), False, False
    while True:
        try:
            response = await step(cluster, request)
            if not (problems := problems_in(response)):
                return response
            is_final = any(one.error and not one.is_transient for one in response.members)
            if is_final or time.monotonic() - began >= wait_seconds:
                raise CommandError(problems)
        except CallError as error:
            if not error.is_outage or time.monotonic() - began >= wait_seconds:
                raise
            problems = str(error)
        if time.monotonic() - began >= 1 and not is_reported:
            print_status(f"waiting for up to {wait_seconds:.0f} s until all members are ready")
            is_reported = True
        if time.monotonic() - began >= _USUAL_WAIT_SECONDS and not is_explained:
            print_status(f"still waiting: {problems}")
            is_explained = True
        if request.action == Request.UPLOAD:
            # The coordinating member passes a chunk on without reading the log. Only for a call without data does it
            # check whether the restore has ended, in which case there is nothing left to wait for.
            request.data = b""
        await BLOCKING_LINK.pause(_POLL_SECONDS)


class Transfer:
    """The steps that change something. Each is repeated while a member is absent, for up to `wait_seconds`."""

    def __init__(
        self,
        session: Session,
        cluster: Cluster,
        file: IO[bytes],
        switch: Request,
        wait_seconds: float,
        *,
        expects_no_keys: bool = False,
    ) -> None:
        """`switch` is the request for the last step, except for its ID, and has the sizes and the hash of `file`.

        With `expects_no_keys`, the restore was prepared for a cluster that has never had a key.
        """
        self._expects_no_keys = expects_no_keys
        self._session = session
        self._cluster = cluster
        self._file = file
        self._switch = switch
        self._patiently = partial(step_patiently, cluster, wait_seconds=wait_seconds)
        self._progress = ProgressPrinter()
        self._may_have_switched = False

    async def run(self, report: Callable[[Completed], None]) -> None:
        """Restore, and pass the result to `report`, even after an interruption. Raises CommandError otherwise."""
        switch = self._switch
        try:
            begin = Request(action=Request.BEGIN, size=switch.size, sha256=switch.sha256, known_id=switch.known_id)
            begin.store_bytes, begin.compressed_store_bytes = switch.store_bytes, switch.compressed_store_bytes
            switch.id = (await self._patiently(begin)).id
            completed = await self._until_switched()
        except (CallError, CommandError) as error:
            if (settled := await self._settle()) is None:
                raise CommandError(f"{error}. {self._describe_failure()}") from None
            completed = settled
        except (KeyboardInterrupt, SystemExit):
            if settled := await self._settle():
                report(settled)
            else:
                print_status(f"Interrupted. {self._describe_failure()}.")
            raise
        report(completed)

    def _describe_failure(self) -> str:
        if not self._may_have_switched:
            return _UNCHANGED
        passwords = "" if self._switch.keeps_accounts else ", and then has the backup's passwords"
        return f"The cluster may still complete the restore{passwords}. A preview shows when it was last restored"

    async def _settle(self) -> Completed | None:
        """Cancel the restore, and return its result if it has switched before that."""
        if not self._switch.id:
            return None
        # The log orders this after any SWITCH that is still on its way, or makes that one void.
        with suppress(CallError, CommandError):
            response = await step(self._cluster, Request(action=Request.CANCEL, id=self._switch.id))
            self._may_have_switched = bool(response.completed.id)
            return response.completed if response.completed.id else None
        request = Request(id=self._switch.id, sha256=self._switch.sha256)
        for cluster in self._without_login() if self._may_have_switched else ():
            with suppress(CallError):
                outcome: Response = await cluster.call("/dualmodepb.Restore/Outcome", request, Response)
                if outcome.completed.id:
                    return outcome.completed
        return None

    def _without_login(self) -> Iterator[Cluster]:
        session = Session(self._session.options.with_changes(user="", password="", auth_jwt_token=""))
        return (session.cluster(BLOCKING_LINK, endpoint) for endpoint in session.endpoints)

    async def _until_switched(self) -> Completed:
        switch, request, pause_seconds = self._switch, self._chunk_at(self._switch.size), _POLL_SECONDS
        while not (response := await self._patiently(request)).completed.id:
            if self._expects_no_keys and response.header.revision > FIRST_REVISION:
                raise CommandError("the cluster was empty, but its clients have begun to write keys")
            # A member that has restarted or joined may have less than the others.
            offset = min(one.received_bytes for one in response.members)
            loaded_bytes = [one.loaded_bytes for one in response.members if not one.is_staged]
            if switch.size - offset > _WINDOW_CHUNKS * _CHUNK_BYTES:
                offset = self._stream_from(offset)
            elif offset == switch.size and loaded_bytes:
                self._progress(
                    "uploaded; waiting for the members to load it", f"{format_size(min(loaded_bytes))} so far"
                )
                await BLOCKING_LINK.pause(pause_seconds)
                pause_seconds = min(pause_seconds * _POLL_GROWTH, 1.0)
            request = self._chunk_at(offset) if loaded_bytes else switch
            self._may_have_switched |= request is switch
        return response.completed

    def _chunk_at(self, offset: int) -> Request:
        """Return the request that uploads a chunk. At the end of the file, it only asks for the members' progress."""
        switch = self._switch
        self._file.seek(offset)
        data = self._file.read(min(_CHUNK_BYTES, switch.size - offset))
        chunk = Request(action=Request.UPLOAD, id=switch.id, sha256=switch.sha256, offset=offset, data=data)
        chunk.keeps_leases = switch.keeps_leases
        return chunk

    def _stream_from(self, offset: int) -> int:
        """Upload several chunks at a time until one fails, and return the offset at which to continue."""

        def send(chunk: Request) -> float | None:
            began = time.monotonic()
            with suppress(CallError):  # The caller repeats that chunk, and then meets the error itself.
                if all(one.received_bytes > chunk.offset for one in finish(step(self._cluster, chunk)).members):
                    return time.monotonic() - began
            return None

        size, window_chunks = self._switch.size, 1
        sent: deque[tuple[int, Future[float | None]]] = deque()
        with ThreadPoolExecutor(_WINDOW_CHUNKS, "upload") as pool:
            while sent or offset < size:
                while offset < size and len(sent) < window_chunks:
                    sent.append((offset, pool.submit(send, self._chunk_at(offset))))
                    offset += _CHUNK_BYTES
                start, call = sent.popleft()
                if (seconds := call.result()) is None:
                    return start
                window_chunks += 1 if seconds < _QUICK_CHUNK_SECONDS else -1
                window_chunks = max(1, min(window_chunks, _WINDOW_CHUNKS))
                self._progress("uploading", f"{format_size(start)} of {format_size(size)}")
        return size
