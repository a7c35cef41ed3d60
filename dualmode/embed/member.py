"""A member that runs in its own process and is controlled by a Python program.

    with dualmode.Member() as member:
        with member.client() as etcd:
            etcd.put("hello", "world")

The process exits when the program does, for whatever reason; see `fork_server.py`.
"""

from __future__ import annotations

import os
import signal
import threading
import time
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar, Unpack

from dualmode.client.core.interruptions import is_of_signal_handler
from dualmode.config.redaction import redacted
from dualmode.embed.launcher import LAUNCHER, Process
from dualmode.embed.member_log import MemberLog
from dualmode.errors import StartError
from dualmode.urls import Url, parse_url

if TYPE_CHECKING:  # Imported on first use, so that these imports overlap with the fork server's.
    from dualmode.client.public.asynchronous import AsyncClient
    from dualmode.client.public.synchronous import Client
    from dualmode.embed.options import MemberOptions
    from dualmode.embed.plan import Plan

_Client = TypeVar("_Client")

START_TIMEOUT_SECONDS: Final = 60.0
#: How long a wait continues without a quorum, in case another thread is about to restore it.
_OBSTACLE_GRACE_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.02
#: While a member starts, its cluster is checked this often for a lost quorum.
_SLICE_SECONDS: Final = 0.5


class _Resources:
    """The process, ports, directory and log file of a member."""

    def __init__(self, plan: Plan, log: MemberLog) -> None:
        self.process: Process | None = None
        self._plan = plan
        self._log = log

    def clean_up(self, owner: int) -> None:
        """Stop the process and release everything, unless this is a forked child of the process `owner`.

        Runs on `close`, when the member is garbage collected, or when the program exits.
        """
        if os.getpid() != owner:
            return
        if self.process is not None:
            self.process.send_signal(signal.SIGKILL if self._plan.directory else signal.SIGTERM)
            self.process.send_signal(signal.SIGCONT)
            self.process.wait(None)
        self._plan.release()
        self._log.close()


class Member:
    """An etcd member that this program owns, running in a separate process.

    By default it is a single-member cluster on free loopback ports, without fsync, and with a temporary data directory
    that `close` removes. Pass `data_dir` to keep the data. The keyword arguments are the options of `dualmode member`,
    with underscores, durations in seconds, and paths relative to the directory in which it is created.

    As a context manager, it is ready when the block begins and is closed when the block ends. It exits with the
    program, even after `kill -9`.
    """

    def __init__(self, **options: Unpack[MemberOptions]) -> None:
        """Configure the member without starting it. Raises `TypeError` for an unknown option."""
        LAUNCHER.prepare()
        from dualmode.embed.plan import Plan

        self._initialize(Plan(dict(options)))

    @classmethod
    def _from_plan(cls, plan: Plan) -> Member:
        """Create a member from a plan that a cluster has made."""
        member = cls.__new__(cls)
        member._initialize(plan)
        return member

    def _replace(self, options: dict[str, Any]) -> None:
        """Close the member, and make this object a new one that has not been started."""
        from dualmode.embed.plan import Plan

        self.close()
        self._initialize(Plan(options))

    def _initialize(self, plan: Plan) -> None:
        self._plan = plan
        self._log = MemberLog()
        #: Kept in a separate object so that the finalizer does not keep the member alive.
        self._resources = _Resources(plan, self._log)
        self._owner = os.getpid()
        self._is_frozen = False
        self._launching = threading.Lock()
        #: Returns the reason why the member's cluster keeps it from serving, or an empty string.
        self._obstacle: Callable[[], str] = str
        #: Makes the member's address in its cluster accept or refuse connections, as the member's own ports do.
        self._set_reachable: Callable[[bool], object] = bool
        self._finalizer = weakref.finalize(self, self._resources.clean_up, self._owner)

    def __repr__(self) -> str:
        state = "running" if self.is_running else "not running"
        return f"<dualmode.Member {self.name!r} at {redacted(self.url)}, {state}>"

    def __reduce__(self) -> NoReturn:
        """Refuse to be pickled, which would happen when the member is passed to a spawned process."""
        raise TypeError("a member belongs to the process that created it: pass its url to other processes")

    @property
    def name(self) -> str:
        """The name of the member in its cluster."""
        return self._plan.name

    @property
    def _process(self) -> Process | None:
        """The member's process, or None before the first start."""
        return self._resources.process

    def start(self, timeout: float = START_TIMEOUT_SECONDS) -> Member:
        """Start, restart or thaw the member, wait until it is ready, and return it.

        Raises `StartError`, with the member's log, if it exits or is not ready within `timeout` seconds.
        """
        import dualmode.client.public.synchronous  # noqa: F401  # Import it while the fork server is still busy.

        self.launch()
        self.thaw()
        self.wait_ready(timeout)
        return self

    def launch(self) -> None:
        """Start the member without waiting, so that all members of a new cluster can start together."""
        self._check_owner()
        if not self._finalizer.alive:
            raise RuntimeError(f"member {self.name!r} is closed, and its data may be gone: create a new one")
        with self._launching:  # Concurrent calls must start only one process.
            if self.is_running:
                return
            self._resources.process = None
            self._is_frozen = False
            plan = self._plan
            plan.check_tls_files()
            log = self._log.begin()
            self._set_reachable(True)
            self._resources.process = LAUNCHER.fork(
                ["member", *plan.flags], _member_environment(), log, plan.directory, plan.working_directory
            )

    def _start_over(self) -> None:
        """Replace a temporary member that is ready with a new one in the same process. Raises `StartError`."""
        from dualmode.embed.plan import START_OVER_FILE

        assert self._process is not None
        self._log.begin()
        self._process.start_over(os.path.join(self._plan.options["data_dir"], START_OVER_FILE))
        self.wait_ready()

    def wait_ready(self, timeout: float = START_TIMEOUT_SECONDS) -> None:
        """Wait until the member serves clients. Raises `StartError` if it exits or `timeout` seconds pass."""
        failure, slice_seconds = "", min(timeout, _SLICE_SECONDS)
        try:
            wait_until(
                lambda: self._is_ready_within(slice_seconds) is not None, timeout, "was not ready", self._obstacle
            )
        except TimeoutError as error:
            failure = str(error)
        if not self._is_ready_within(0):
            self._fail_start(failure)

    def _is_ready_within(self, timeout: float) -> bool | None:
        """Return True once the member is ready, False if it has exited first, or None after `timeout` seconds."""
        return self._process is not None and self._process.wait_ready(timeout)

    def _fail_start(self, failure: str) -> NoReturn:
        """Kill the member and raise `StartError` with its log."""
        failure = failure if self.is_running else "did not start"
        self.kill()
        raise StartError(f"member {self.name!r} {failure}:\n{self.log()}")

    def stop(self) -> None:
        """Shut the member down gracefully. Its data is kept for the next `start`."""
        self._check_owner()
        from dualmode.client.drivers import blocking

        blocking.leave(self.url)
        self._stop_with(signal.SIGTERM)
        self._set_reachable(False)

    def kill(self) -> None:
        """Kill the member with SIGKILL, to simulate a crash. Its data is kept for the next `start`."""
        self._check_owner()
        self._set_reachable(False)  # The peers dial again as soon as their connections close.
        self._stop_with(signal.SIGKILL)

    def freeze(self) -> None:
        """Suspend the member's process, to simulate a machine that hangs."""
        self._signal(signal.SIGSTOP)
        self._is_frozen = True

    def thaw(self) -> None:
        """Resume the member's process after `freeze`."""
        self._signal(signal.SIGCONT)
        self._is_frozen = False

    def close(self) -> None:
        """Stop the member permanently and remove its data directory if that is temporary.

        Does nothing in a forked child, so that a worker process that leaves its parent's `with` block does not stop the
        member.
        """
        if os.getpid() != self._owner:
            return
        if self._plan.directory:
            self.kill()  # The data is discarded, so a graceful shutdown would only take longer.
        else:
            self.stop()
        self._finalizer()

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the member's process has exited. Return False if `timeout` seconds pass first."""
        return self._process is None or self._process.wait(timeout)

    @property
    def is_running(self) -> bool:
        """Whether the member's process exists. A frozen member counts as running."""
        return self._process is not None and self._process.is_running()

    @property
    def pid(self) -> int:
        """The ID of the member's process, or 0 before the first start."""
        return 0 if self._process is None else self._process.pid

    def log(self) -> str:
        """Return the last 64 KiB that the member has logged since it was last started."""
        return self._log.since_start()

    def _check_owner(self) -> None:
        if os.getpid() != self._owner:
            raise RuntimeError(f"member {self.name!r} belongs to process {self._owner}, which this one was forked from")

    def _stop_with(self, number: int) -> None:
        self._check_owner()
        if self._process is not None:
            self._process.send_signal(number)
            self._process.send_signal(signal.SIGCONT)  # It may be frozen.
            self._process.wait(None)

    def _signal(self, number: int) -> None:
        self._check_owner()
        if self._process is not None:
            self._process.send_signal(number)

    def __enter__(self) -> Member:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def url(self) -> str:
        """The URL at which the member serves clients."""
        return self._plan.url

    @property
    def host(self) -> str:
        """The host in `url`, for clients that take it separately. Raises `ValueError` for a Unix socket."""
        return self._address().host

    @property
    def port(self) -> int:
        """The port in `url`. Raises `ValueError` for a Unix socket."""
        return self._address().port

    def _address(self) -> Url:
        url = parse_url(self.url)
        if url.is_unix:
            raise ValueError(f"member {self.name!r} serves clients at {url}, which has no host or port: use its url")
        return url

    def client(self, **options: Any) -> Client:
        """Return a `Client` of this member. The keyword arguments are passed to `Client`.

        Over TLS the client uses the member's own certificate files unless others are given.
        """
        from dualmode.client.public.synchronous import Client

        return kept_alive_by(Client(self.url, **{**self._plan.client_files, **options}), self)

    def async_client(self, **options: Any) -> AsyncClient:
        """Return an `AsyncClient` of this member, configured as `client` does."""
        from dualmode.client.public.asynchronous import AsyncClient

        return kept_alive_by(AsyncClient(self.url, **{**self._plan.client_files, **options}), self)


def kept_alive_by(client: _Client, server: object) -> _Client:
    """Return `client`, and keep `server` from being garbage collected, which would stop it, while the client exists."""
    weakref.finalize(client, id, server)
    return client


def _member_environment() -> dict[str, str]:
    """Return this program's environment without the variables that would configure a member or notify systemd."""
    ignored = ("ETCD_", "DUALMODE_", "NOTIFY_SOCKET")
    return {name: value for name, value in os.environ.items() if not name.startswith(ignored)}


def wait_until(
    is_true: Callable[[], bool], timeout: float, what: str, obstacle: Callable[[], str] = lambda: ""
) -> None:
    """Poll `is_true` until it returns True, treating an exception as False.

    Raises `TimeoutError`, with `what` and the last problem, after `timeout` seconds, or earlier if `obstacle` keeps
    returning a reason for several seconds.
    """
    started_at = unblocked_at = time.monotonic()
    while True:
        problem = ""
        try:
            if is_true():
                return
        except Exception as error:
            if is_of_signal_handler(error):
                raise
            problem = str(error)
        now = time.monotonic()
        if blocked_by := obstacle():
            problem = blocked_by
        else:
            unblocked_at = now
        if now - started_at > timeout or now - unblocked_at > _OBSTACLE_GRACE_SECONDS:
            raise TimeoutError(f"{what} within {now - started_at:.3g} s" + (problem and f": {problem}"))
        time.sleep(_POLL_SECONDS)
