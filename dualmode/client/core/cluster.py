"""Calls to a cluster: endpoint failover, retries, timeouts and authentication.

The client uses one endpoint until it fails. A request that provably was not executed is retried. One that may have been
executed is retried only if the caller marks it as repeatable.

A call moves to another endpoint if a member refuses the connection, does not accept it within 2 s or has no leader, or
if the connection died while it was idle. An open connection is given up after a silence and an unanswered probe, which
take 2 s each with the default timeout (`session.py`). A response that is not a member's, such as a load balancer's 404,
counts as an outage too, and the client opens a new connection.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, TypeVar

from dualmode import api, errors, limits
from dualmode.api.probes import MARK
from dualmode.client import status
from dualmode.client.core.endpoints import call_seconds, synchronized
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.namespaces import strip_prefix, with_prefix
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.runtime.backoff import Backoff

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from dualmode.api import etcdserverpb as pb
    from dualmode.client.core.endpoints import ServerEndpoint
    from dualmode.client.core.link import CallStream, DriverLink, OneTimeEvent
    from dualmode.client.core.tracing import Trace
    from dualmode.urls import Url

#: The first and the longest delay between two rounds of attempts on all endpoints.
CLIENT_RETRY_SECONDS: Final = 0.05
CLIENT_LONGEST_RETRY_SECONDS: Final = 1.0
#: The default timeout of a call, including its retries. It is longer than an election.
CLIENT_CALL_SECONDS: Final = 10.0

Result = TypeVar("Result")
Pairs = tuple[tuple[str, str], ...]

#: Makes a member without a leader refuse a call, or end a stream, instead of leaving it unanswered.
REQUIRE_LEADER: Final[Pairs] = (("hasleader", "true"),)

_RANGE: Final = "/etcdserverpb.KV/Range"
_TXN: Final = "/etcdserverpb.KV/Txn"
_AUTHENTICATE: Final = "/etcdserverpb.Auth/Authenticate"
_MEMBER_LIST: Final = "/etcdserverpb.Cluster/MemberList"
#: The methods that ask one member about itself, or act on it alone.
_LOCAL_PATHS: Final = (
    *(f"/etcdserverpb.Maintenance/{name}" for name in ("Status", "Defragment", "Hash", "MoveLeader")),
    "/etcdserverpb.Lease/LeaseLeases",
    "/dualmodepb.",
    "/grpc.health.",
)
#: The time allowed for a new connection in the first round of the endpoints. Later rounds allow more.
_FIRST_CONNECT_SECONDS: Final = 2.0
#: With less time than this left, a retry would only replace the real error with a timeout.
SHORTEST_ATTEMPT_SECONDS: Final = 0.02
#: Timeouts cause at most one login in this time, because its password hash would add to an overload.
_REPLACE_TOKEN_SECONDS: Final = 10.0

_SEND_LESS: Final = "Split the data among several requests, or raise --max-request-bytes on every member and proxy."
#: An error of etcd -> the remedy.
_BY_ERROR: Final = {
    errors.USER_EMPTY: "Authentication is enabled: pass user= and password= to the client.",
    errors.AUTH_FAILED: "Check user= and password=.",
    errors.PERMISSION_DENIED: "Grant one of the user's roles access with users.grant_permission().",
    errors.NO_SPACE: (
        "Call compact(), defragment() and disarm(), or restart the members with a larger quota. `dualmode ctl du` "
        "shows what uses the space."
    ),
    errors.NO_LEADER: "More than half of the members must be running and able to reach each other.",
    errors.NOT_LEADER: "Only the leader serves this call: add its client URL to the endpoints.",
    errors.COMPACTED: "Read at a newer revision, or without one.",
    errors.LEASE_NOT_FOUND: "The lease has expired or was revoked; grant a new one.",
    errors.REQUEST_TOO_LARGE: _SEND_LESS,
    errors.TOO_MANY_OPERATIONS: (
        "Read and write fewer keys in one transaction, or raise every member's limit with "
        "`dualmode member --max-txn-ops N`."
    ),
}
#: Part of a message of gRPC, OpenSSL or the operating system -> the remedy.
_BY_MESSAGE: Final = {
    "received message larger than max": _SEND_LESS,
    "certificate verify failed": (
        "Pass the CA certificate as ca_file=. If the server's certificate is for another name, pass server_name=."
    ),
    "wrong version number": "If the server does not use TLS on this port, use http://.",
    "onnection refused": "No server is listening at this address. The default client port is 2379.",
    "ame or service not known": "The endpoint's host name could not be resolved.",
}


def jitter() -> float:
    """Return a random number from 0 to 1. It is independent of `random`, which programs may seed identically."""
    return os.urandom(1)[0] / 255


def retry_backoff() -> Backoff:
    """Return the delays between a client's retries."""
    return Backoff(CLIENT_RETRY_SECONDS, CLIENT_LONGEST_RETRY_SECONDS, jitter)


class Cluster:
    """The endpoints of one cluster, and the calls that a client makes to them over one link."""

    def __init__(
        self,
        link: DriverLink,
        servers: list[ServerEndpoint],
        user: str,
        password: str,
        timeout: float,
        token: str = "",
        *,
        trace: Trace | None = None,
        namespace: bytes = b"",
        auto_sync_seconds: float | None = None,
        dial_seconds: float = 0.0,
    ) -> None:
        """`token` was obtained elsewhere, and is ignored if there is a `user`.

        `dial_seconds`, if positive, limits a call's first attempt to connect to each endpoint.
        """
        self._dial_seconds = dial_seconds if dial_seconds > 0 else _FIRST_CONNECT_SECONDS
        self.link = link
        self.timeout = timeout
        self.namespace = namespace
        #: The endpoint in use comes first. The list is replaced, never changed, because threads share it.
        self.servers = list(servers)
        #: Why the latest attempt that was retried had failed, for a caller that stops waiting before its call ends.
        self.last_retried: CallError | None = None
        #: What the recipes of this client share (`recipes/client_state.py`).
        self.recipe_state: Any = None
        self._configured = list(servers)
        self._guard = servers[0].guard
        self.note_revision = self._guard.note_revision
        self._user = user
        self._password = password
        #: The metadata that authenticates a call, or None if the client must log in first.
        self._token: Pairs | None = None if user else (("token", token),) if token else ()
        #: A token with which a call has timed out, and the earliest time for replacing such a token.
        self._doubted_token: Pairs | None = None
        self._replace_token_at = 0.0
        #: Process id -> the login in progress there. A forked child must not wait for its parent's.
        self._logins: dict[int, OneTimeEvent] = {}
        self._trace = trace
        self._unary = link.unary if trace is None else partial(_traced_unary, link, trace)
        self._auto_sync_seconds = auto_sync_seconds
        self._auto_sync_pid = 0
        self._has_ignored_list = False

    async def call(
        self,
        path: str,
        request: Message,
        response_class: Any,
        *,
        repeatable: bool = False,
        timeout: float | None = None,
    ) -> Any:
        """Make a unary call with protobuf messages, as `call_raw` does, within the client's namespace.

        The error is UnknownOutcomeError if a repetition could apply the request twice.
        """
        if self.namespace:
            request = with_prefix(request, self.namespace)
        message, is_local = request.SerializeToString(), len(self.servers) > 1 and is_serializable(path, request)
        try:
            raw = await self.call_raw(path, message, repeatable=repeatable, timeout=timeout, is_serializable=is_local)
        except CallError as error:
            if repeatable or not status.may_be_applied(error):
                raise
            raise status.unknown_outcome(error) from None
        response = response_class.FromString(raw)
        self.note_revision(getattr(getattr(response, "header", None), "revision", 0))
        if self.namespace:
            strip_prefix(response, self.namespace)
        return response

    def deadline(self, timeout: float | None) -> float:
        """Return the `time.monotonic` value at which `timeout`, by default the client's, passes."""
        return monotonic() + (self.timeout if timeout is None else call_seconds(timeout))

    async def read(self, request: pb.RangeRequest, timeout: float | None = None) -> pb.RangeResponse:
        """Read a range. Raises CallError."""
        response: pb.RangeResponse = await self.call(
            _RANGE, request, api.etcdserverpb.RangeResponse, repeatable=True, timeout=timeout
        )
        return response

    async def transact(
        self, request: pb.TxnRequest, timeout: float | None = None, *, repeatable: bool = False
    ) -> pb.TxnResponse:
        """Run a transaction. Raises CallError, which is UnknownOutcomeError if a repetition could apply it twice."""
        response: pb.TxnResponse = await self.call(
            _TXN, request, api.etcdserverpb.TxnResponse, repeatable=repeatable, timeout=timeout
        )
        return response

    async def call_raw(
        self,
        path: str,
        message: bytes,
        *,
        repeatable: bool = False,
        timeout: float | None = None,
        is_serializable: bool = False,
    ) -> bytes:
        """Make a unary call and return the serialized response. Raises CallError.

        `timeout` covers logging in, connecting and all retries; None is the client's timeout. `repeatable` says that
        executing the request twice is harmless. A member without a leader passes the call on to the next endpoint
        instead of holding it, unless the call is a serializable read or concerns only that member.
        """
        seconds = self.timeout if timeout is None else call_seconds(timeout)
        deadline = monotonic() + seconds
        retries = None
        if self._auto_sync_seconds is not None:
            self._start_auto_sync()
        while True:
            if self._doubted_token is not None and path != _AUTHENTICATE:
                await self._replace_doubted_token(seconds / 2)
                seconds = max(deadline - monotonic(), 0.0)
            metadata = () if path == _AUTHENTICATE else self._token
            if metadata is None:
                try:
                    metadata = await self._log_in(deadline)
                except CallError as error:
                    (retries or Retries(self, path, deadline)).note_attempts(error)
                    raise
                seconds = max(deadline - monotonic(), 0.0)
            servers = self.servers
            server = servers[0]
            if len(servers) > 1 and not is_serializable and not path.startswith(_LOCAL_PATHS):
                metadata += REQUIRE_LEADER
            connect_seconds = _connect_seconds(
                seconds, len(servers), retries.failures if retries else 0, self._dial_seconds
            )
            try:
                return await self._unary(server, path, message, metadata, seconds, connect_seconds, repeatable)
            except CallError as error:
                retries = retries or Retries(self, path, deadline)
                seconds = await retries.after(error, server, metadata, repeatable)

    async def stream(
        self,
        path: str,
        metadata: Pairs = (),
        *,
        timeout: float | None = None,
        login_seconds: float | None = None,
        failures: int = 0,
    ) -> CallStream:
        """Start a stream at the current endpoint, logging in first if necessary. Raises CallError.

        `timeout` is how long the caller can wait for the first response. It also limits the login, unless
        `login_seconds` is given. `failures` is how many attempts preceded this one. If the stream fails, the caller
        reports that with `note_failure`.
        """
        seconds = self.timeout if timeout is None else timeout
        if self._auto_sync_seconds is not None:
            self._start_auto_sync()
        if self._doubted_token is not None:
            await self._replace_doubted_token((login_seconds or seconds) / 2)
        token = self._token
        if token is None:
            token = await self._log_in(monotonic() + (login_seconds or seconds))
        metadata = token + metadata
        server = self.servers[0]
        connect_seconds = _connect_seconds(seconds, len(self.servers), failures, self._dial_seconds)
        if self._trace is None:
            return self.link.stream(server, path, metadata, seconds, connect_seconds)
        call = _traced(path, server, metadata)
        with self._trace(call):
            return self.link.stream(server, path, tuple(call.metadata), seconds, connect_seconds)

    async def read_stream(
        self,
        path: str,
        read: Callable[[CallStream, float], Awaitable[Result]],
        timeout: float | None = None,
        metadata: Pairs = (),
    ) -> Result:
        """Return `await read(stream, remaining_seconds)` for a new stream, retrying as for a repeatable call."""
        seconds = self.timeout if timeout is None else call_seconds(timeout)
        retries = Retries(self, path, monotonic() + seconds)
        while True:
            stream = await self.stream(path, metadata, timeout=seconds, failures=retries.failures)
            try:
                return await read(stream, retries.deadline - monotonic())
            except TimeoutError:
                error = CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
            except CallError as failure:
                error = failure
            finally:
                stream.cancel()
            seconds = await retries.after(error, stream.server, stream.metadata, True)

    def needs_login(self, error: CallError) -> bool:
        """Return whether logging in again may cure `error`."""
        return bool(self._user) and (error.known in errors.STALE_TOKEN or error.known is errors.USER_EMPTY)

    def is_transient(self, error: CallError) -> bool:
        """Return whether a reader that follows the cluster should try again, because `error` is no refusal."""
        if error.known is errors.NOT_SUPPORTED_FOR_LEARNER:
            return len(self.servers) > 1
        return error.is_outage or error.code in (Code.INTERNAL, Code.CANCELLED) or self.needs_login(error)

    def forget_token(self, metadata: Any) -> bool:
        """Discard the token in `metadata` unless it was already replaced. Return whether the client can log in."""
        if self._user and all(pair in metadata for pair in self._token or ()):
            self._token = None
        return bool(self._user)

    def doubt_token(self, metadata: Any) -> None:
        """Record that a call with `metadata` has timed out, so that a later one tries to replace its token.

        etcd holds a call until its log reaches the index at the end of a simple token. A restore resets that index, so
        an earlier token is neither accepted nor refused.
        """
        token = self._token
        if self._user and token and token[0] in metadata and token[0][1].rpartition(".")[2].isdigit():
            self._doubted_token = token

    def note_failure(self, server: ServerEndpoint, metadata: Any, error: CallError) -> None:
        """Arrange for the next attempt to use a new token or the next endpoint, whichever `error` calls for."""
        if error.code == Code.DEADLINE_EXCEEDED:
            self.doubt_token(metadata)
        if self.needs_login(error):
            self.forget_token(metadata)
        elif error.retry_after_seconds is None:  # a rate limit is meant for the client, so it does not shop around
            self.skip(server)

    def skip(self, server: ServerEndpoint) -> None:
        """Switch to the next endpoint, unless another call has already left `server`."""
        servers = self.servers
        if servers[0] is server:
            self.servers = [*servers[1:], server]
            self._guard.follow_replacement(one.url for one in servers)

    async def sync_endpoints(self, timeout: float | None = None) -> None:
        """Add the client URLs of the voting members to the endpoints, and drop those of removed members.

        Nothing changes if the member may have been reached through a proxy, which its own addresses would bypass.
        """
        from dualmode.api import etcdserverpb as pb
        from dualmode.client.core.discovery import may_follow

        async def list_members(stream: CallStream, remaining_seconds: float) -> tuple[CallStream, bytes, float]:
            deadline = monotonic() + remaining_seconds
            stream.send(pb.MemberListRequest(linearizable=True).SerializeToString(), is_last=True)
            await stream.complete(deadline)
            return stream, await stream.receive() or b"", deadline

        self._guard.is_active = True  # before the call, so that a configured endpoint selects the cluster
        metadata = ((MARK.decode(), "client"), *(REQUIRE_LEADER if len(self.servers) > 1 else ()))
        stream, message, deadline = await self.read_stream(_MEMBER_LIST, list_members, timeout, metadata)
        reached, response = stream.server.url, pb.MemberListResponse.FromString(message)
        if await may_follow(self.link, reached, response, deadline - monotonic(), is_proxied=stream.has_header(MARK)):
            urls = [url for member in response.members if not member.isLearner for url in member.clientURLs]
            self.servers = synchronized(self.servers, self._configured, urls)
        elif not self._has_ignored_list:
            self._has_ignored_list = True
            LOGGER.warning(
                "ignoring the member list, because %s may be a proxy, which the list would bypass; to follow the list,"
                " connect directly to a client URL that a member advertises",
                reached,
            )

    def _start_auto_sync(self) -> None:
        """Start the auto-sync job once in each process."""
        if self._auto_sync_pid == os.getpid():
            return
        self._auto_sync_pid = os.getpid()
        stop = self.link.flag()

        async def run() -> None:
            while True:
                try:
                    await self.sync_endpoints()
                except Exception as error:
                    LOGGER.info("could not synchronize the endpoints with the member list: %s", error)
                if await stop.wait(self._auto_sync_seconds):
                    return

        self.link.start(run, stop)

    async def _log_in(self, deadline: float) -> Pairs:
        """Return a token. Concurrent callers share one login, because each costs the server a password hash."""
        done = self.link.flag()
        try:
            while (other := self._logins.setdefault(os.getpid(), done)) is not done:
                if not await other.wait(deadline - monotonic()):
                    raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded", may_have_left=False)
            token = self._token
            return await self._authenticate(deadline) if token is None else token
        finally:
            if self._logins.get(os.getpid()) is done:
                del self._logins[os.getpid()]
            done.set()

    async def _replace_doubted_token(self, timeout: float) -> None:
        """Try once to log in at the current endpoint. The old token stays in use unless that succeeds.

        A member without a leader refuses the login immediately, so reads that need no quorum keep working in an outage.
        """
        from dualmode.api import etcdserverpb as pb

        if monotonic() < self._replace_token_at:
            return
        doubted, self._doubted_token = self._doubted_token, None
        if doubted is None or doubted is not self._token:
            return
        request = pb.AuthenticateRequest(name=self._user, password=self._password).SerializeToString()
        server, connect_seconds = self.servers[0], _connect_seconds(timeout, len(self.servers), 0, self._dial_seconds)
        self._replace_token_at = monotonic() + _REPLACE_TOKEN_SECONDS  # Other calls may time out during the login.
        try:
            response = await self._unary(server, _AUTHENTICATE, request, REQUIRE_LEADER, timeout, connect_seconds, True)
            self._token = (("token", pb.AuthenticateResponse.FromString(response).token),)
        except CallError as error:
            LOGGER.info("could not replace the token at %s: %s", server.url, error.message)
            if error.known is errors.AUTH_FAILED:
                self._token = None  # The password has changed, which the next login reports to its caller.
            elif not error.may_have_left or error.known is errors.NO_LEADER:
                # The login has cost nothing, and may succeed at the next endpoint.
                self._doubted_token, self._replace_token_at = doubted, 0.0

    async def _authenticate(self, deadline: float) -> Pairs:
        from dualmode.api import etcdserverpb as pb
        from dualmode.client.core.misplaced_secrets import check_password

        check_password(self._password)
        request = pb.AuthenticateRequest(name=self._user, password=self._password)
        seconds = max(deadline - monotonic(), SHORTEST_ATTEMPT_SECONDS)
        try:
            response = await self.call(
                _AUTHENTICATE, request, pb.AuthenticateResponse, repeatable=True, timeout=seconds
            )
        except CallError as error:
            if error.known is not errors.AUTH_NOT_ENABLED:
                raise
            # Once authentication is enabled the server refuses a call without a token, which triggers a login. But it
            # would accept a client certificate as another identity, so such a client has to ask before every call.
            if not any(server.tls is not None and server.tls.settings.cert_file for server in self.servers):
                self._token = ()
            return ()
        self._token = token = (("token", response.token),)
        return token


class Retries:
    """The retry decisions for one call."""

    def __init__(self, cluster: Cluster, path: str, deadline: float) -> None:
        self.deadline = deadline
        self.failures = 0
        self._cluster = cluster
        self._path = path
        self._backoff = retry_backoff()
        self._logins = self._misdirections = 0
        self._may_have_left = self._may_be_applied = False
        #: The latest failure at an endpoint of another cluster, which a later failure elsewhere must not hide.
        self._stray_message = ""
        #: The latest failure that was not a timeout. The last attempt may have too little time to meet it again.
        self._failure: tuple[CallError, ServerEndpoint] | None = None
        #: The endpoints whose latest failure was the lack of a leader.
        self._leaderless: set[Url] = set()

    async def after(self, error: CallError, server: ServerEndpoint, metadata: Any, repeatable: bool) -> float:
        """Wait until the next attempt is due and return its timeout, or raise `error` if there will be none."""
        cluster = self._cluster
        if cluster.link.is_closed:
            raise status.closed(error.may_have_left or self._may_be_applied) from None
        if error.is_other_cluster:
            self._stray_message = error.message
        if error.is_outage and not error.is_silence:
            self._failure = error, server
        if error.known is errors.NO_LEADER:
            self._leaderless.add(server.url)
        elif error.code != Code.DEADLINE_EXCEEDED:
            self._leaderless.discard(server.url)
        if error.code == Code.DEADLINE_EXCEEDED and error.may_have_left:
            cluster.doubt_token(metadata)
        delay_seconds = self._delay_seconds(error, server, metadata, repeatable)
        if delay_seconds is None or monotonic() + delay_seconds + SHORTEST_ATTEMPT_SECONDS > self.deadline:
            raise self._final(error, server) from None
        self._may_have_left |= repeatable and error.may_have_left
        self._may_be_applied |= repeatable and status.may_be_applied(error)
        cluster.last_retried = with_advice(error.code, error.message, server, is_other_cluster=error.is_other_cluster)
        LOGGER.info("retrying %s after it failed at %s: %s", self._path, server.url, error.message)
        if delay_seconds:
            await cluster.link.pause(delay_seconds)
        remaining_seconds = self.deadline - monotonic()
        if remaining_seconds <= 0:
            raise self._final(error, server) from None
        return remaining_seconds

    def note_attempts(self, error: CallError) -> None:
        """Record in the error that ends this call whether an earlier attempt may have been sent or applied."""
        error.may_have_left |= self._may_have_left
        error.follows_unknown_outcome = self._may_be_applied

    def _delay_seconds(self, error: CallError, server: ServerEndpoint, metadata: Any, repeatable: bool) -> float | None:
        """Return the delay before the next attempt, or None if the call must not be retried."""
        cluster, count = self._cluster, len(self._cluster.servers)
        if error.retry_after_seconds is not None:
            return error.retry_after_seconds * (1 + jitter() / 5)
        # A certificate is checked again with each attempt. Only a token that was obtained elsewhere stays too old.
        is_outdated = error.known is errors.AUTH_OLD_REVISION and "token" not in dict(metadata)
        if is_outdated or cluster.needs_login(error):
            cluster.forget_token(metadata)
            self._logins += 1
            return self._backoff.next_delay_seconds() if self._logins > 1 else 0.0
        if error.known in (errors.NOT_SUPPORTED_FOR_LEARNER, errors.NOT_LEADER):
            cluster.skip(server)
            self._misdirections += 1
            return 0.0 if self._misdirections < count else None
        if not error.is_outage:
            return None
        cluster.skip(server)
        is_refused = error.known is errors.NO_LEADER and REQUIRE_LEADER[0] in metadata
        if error.code == Code.DEADLINE_EXCEEDED or (error.may_have_left and not repeatable and not is_refused):
            return None
        self.failures += 1
        if self.failures % count:
            return 0.0
        # A proxy that hands a call back has already held it.
        return CLIENT_RETRY_SECONDS if error.message == status.UNSENT else self._backoff.next_delay_seconds()

    def _final(self, error: CallError, server: ServerEndpoint) -> CallError:
        """Return the error for the caller. A member's lack of a leader explains more than an unreachable endpoint."""
        if not self._leaderless or error.may_have_left or not error.is_outage or error.is_other_cluster:
            return self._explained(error, server)
        cause = self._explained(CallError(Code.UNAVAILABLE, errors.NO_LEADER.message, may_have_left=False), server)
        cause.add_note(f"The last attempt failed with: {error.message}")
        return cause

    def _explained(self, error: CallError, server: ServerEndpoint) -> CallError:
        """Prepare the final error for the caller: add a remedy and drop the client's internal frames."""
        self.note_attempts(error)
        if error.is_outage:
            LOGGER.info("%s failed at %s: %s", self._path, server.url, error.message)
        if (remedy := advice(error, server)) and not getattr(error, "__notes__", None):
            error.add_note(remedy)
        if self._stray_message and error.code == Code.UNAVAILABLE and not error.is_other_cluster:
            error.add_note(f"An earlier attempt failed with: {self._stray_message}")
        if self._failure is not None and error.is_silence:
            error.earlier_failure = self._explained(*self._failure)
        return error.with_traceback(None)


def is_serializable(path: str, request: Any) -> bool:
    """Return whether a request is a read that a member serves from its own state."""
    if path == _TXN:
        operations = [*request.success, *request.failure]
        return bool(operations) and all(one.request_range.serializable for one in operations)
    return bool(request.serializable) if path == _RANGE else path == _MEMBER_LIST and not request.linearizable


def _connect_seconds(remaining_seconds: float, endpoints: int, failures: int, dial_seconds: float) -> float:
    """Return how long a new connection may take, leaving time for the endpoints not yet tried in this round."""
    longest_seconds = dial_seconds if failures < endpoints else max(dial_seconds, limits.CONNECT_TIMEOUT_SECONDS)
    return min(remaining_seconds / (endpoints - failures % endpoints), longest_seconds)


async def _traced_unary(
    link: DriverLink,
    trace: Trace,
    server: ServerEndpoint,
    path: str,
    message: bytes,
    metadata: Pairs,
    timeout: float,
    connect_seconds: float,
    repeatable: bool,
) -> bytes:
    """Make one attempt as `DriverLink.unary` does, within the program's `trace`."""
    call = _traced(path, server, metadata)
    with trace(call):
        return await link.unary(server, path, message, tuple(call.metadata), timeout, connect_seconds, repeatable)


def _traced(path: str, server: ServerEndpoint, metadata: Pairs) -> Any:
    from dualmode.client.core.tracing import Call

    return Call(path, str(server.url), list(metadata))


def with_advice(code: Code, message: str, server: ServerEndpoint, *, is_other_cluster: bool = False) -> CallError:
    """Return a new error about `server`, with its remedy as a note."""
    error = CallError(code, message, is_other_cluster=is_other_cluster)
    if remedy := advice(error, server):
        error.add_note(remedy)
    return error


def advice(error: CallError, server: ServerEndpoint) -> str:
    """Return the remedy for an error at `server`, or "" if none is known."""
    if error.is_other_cluster:
        return "Check that the endpoints, and the URLs that the members advertise, lead to one cluster."
    if error.known in _BY_ERROR:
        return _BY_ERROR[error.known]
    for text, remedy in _BY_MESSAGE.items():
        if text in error.message:
            return remedy
    may_need_tls = server.tls is None and not server.has_responded
    if may_need_tls and error.code == Code.UNAVAILABLE and not error.message.startswith("etcdserver:"):
        return "If the server uses TLS, use https:// and pass its CA certificate as ca_file=."
    if error.code == Code.DEADLINE_EXCEEDED:
        return "No member responded in time. Pass timeout= to allow more time."
    return ""
