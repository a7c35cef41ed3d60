"""Does: a member in a process of its own, as an object of a Python program.

    with dualmode.Member() as member:
        with member.client() as etcd:
            etcd.put("hello", "world")

The process ends with the program, however that ends: see `fork_server.py`.
"""

from __future__ import annotations

import os
import signal
import threading
import time
import weakref
from collections.abc import Callable
from typing import IO, TYPE_CHECKING, Any, Final, NoReturn, Unpack

from dualmode import limits
from dualmode.client.core.interruptions import is_of_signal_handler
from dualmode.embed.launcher import TEMPLATE, Process
from dualmode.errors import StartError

if TYPE_CHECKING:  # what a program needs of these it loads while the template does its own imports
    from dualmode.client.public.asynchronous import AsyncClient
    from dualmode.client.public.synchronous import Client
    from dualmode.embed.options import MemberOptions
    from dualmode.embed.plan import Plan

_LOG_BYTES: Final = 64 * 1024
#: While a member starts, its cluster is asked this often whether it can.
_SLICE_SECONDS: Final = 0.5


class Held:
    """What belongs to a member outside of this program's memory."""

    def __init__(self, plan: Plan, log: IO[bytes]) -> None:
        self.process: Process | None = None
        self._plan = plan
        self._log = log

    def clean_up(self, owner: int) -> None:
        """At `close`, when nobody knows the member any more, or at the program's end; not in a forked child."""
        if os.getpid() != owner:
            return
        if self.process is not None:
            self.process.send(signal.SIGKILL if self._plan.directory else signal.SIGTERM)
            self.process.send(signal.SIGCONT)
            self.process.wait(None)
            self.process.forget()
        self._plan.release()
        self._log.close()


class Member:
    """A member of etcd that this program owns.

    Without arguments it is a cluster of its own on free ports, with a temporary data dir that goes when it is closed.
    The keyword arguments are the options of `dualmode member`. As a context manager it serves when the block begins and
    is closed at its end.
    """

    def __init__(self, **options: Unpack[MemberOptions]) -> None:
        """Raises TypeError for an option that there is not. Nothing is started yet."""
        TEMPLATE.prepare()
        from dualmode.embed.plan import Plan

        self._hold(Plan(dict(options)))

    @classmethod
    def _of(cls, plan: Plan) -> Member:
        """For a cluster, which plans its members itself."""
        member = cls.__new__(cls)
        member._hold(plan)
        return member

    def _hold(self, plan: Plan) -> None:
        import tempfile  # as the above

        self._plan = plan
        self._log: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115 - closed with the member
        #: What outlives this object until it is cleaned up.
        self._held = Held(plan, self._log)
        self._owner = os.getpid()
        self._is_frozen = False
        self._launching = threading.Lock()
        #: Of one of a cluster: why it cannot serve, as far as the cluster knows.
        self._hindrance: Callable[[], str] = str
        #: What is left of the log when its file is closed.
        self._last_words = ""
        self._end = weakref.finalize(self, self._held.clean_up, self._owner)

    def __repr__(self) -> str:
        return f"<dualmode.Member {self.name!r} at {self.url}, {'running' if self.is_running else 'not running'}>"

    def __reduce__(self) -> NoReturn:
        """Where processes are not forked, what they are given is pickled."""
        raise TypeError("a member belongs to the process that made it: give others its url")

    @property
    def name(self) -> str:
        """As other members know it."""
        return self._plan.name

    @property
    def _process(self) -> Process | None:
        """None before the first start."""
        return self._held.process

    # --- Its life --------------------------------------------------------------------------------------------

    def start(self, timeout: float = limits.EMBED_START_SECONDS) -> Member:
        """Starts it, also after `stop` or `kill`, thaws it if it is frozen, and returns when it serves. Raises
        StartError with what it said."""
        import dualmode.client.public.synchronous  # noqa: F401 - nearly everybody wants it next, and the template is busy yet

        self.launch()
        self.thaw()
        self.wait_ready(timeout)
        return self

    def launch(self) -> None:
        """Starts it without waiting: the members of a new cluster serve only together."""
        self._check_owner()
        if not self._end.alive:
            raise RuntimeError(f"member {self.name!r} is closed, and its data may be gone: make a new one")
        with self._launching:  # threads that want it started get one process
            if self.is_running:
                return
            if self._process is not None:
                self._process.forget()
                self._held.process = None
            self._log.seek(0)
            self._log.truncate()
            self._is_frozen = False
            self._held.process = TEMPLATE.fork(self._plan.directory, self._plan.flags, self._log.fileno())

    def wait_ready(self, timeout: float = limits.EMBED_START_SECONDS) -> None:
        """Until it serves. Raises StartError."""
        fault, slice_seconds = "", min(timeout, _SLICE_SECONDS)
        try:
            wait_until(
                lambda: self._serves_within(slice_seconds) is not None, timeout, "did not serve", self._hindrance
            )
        except TimeoutError as error:
            fault = str(error)
        if not self._serves_within(0):
            self._give_up(fault)

    def _serves_within(self, timeout: float) -> bool | None:
        """Whether its start has come to that; None when it has neither served nor ended in time."""
        return self._process is not None and self._process.wait_ready(timeout)

    def _give_up(self, fault: str) -> NoReturn:
        """Ends a start that has come to nothing. Raises StartError."""
        fault = fault if self.is_running else "did not start"
        self.kill()
        raise StartError(f"member {self.name!r} {fault}:\n{self.log()}")

    def stop(self) -> None:
        """An orderly end; the data stays, and `start` goes on from there."""
        self._check_owner()
        from dualmode.client.drivers import blocking

        blocking.leave(self.url)
        self._end_by(signal.SIGTERM)

    def kill(self) -> None:
        """What a crash looks like."""
        self._end_by(signal.SIGKILL)

    def freeze(self) -> None:
        """It does nothing any more, as in a long pause of the machine."""
        self._signal(signal.SIGSTOP)
        self._is_frozen = True

    def thaw(self) -> None:
        """It goes on."""
        self._signal(signal.SIGCONT)
        self._is_frozen = False

    def close(self) -> None:
        """Ends it for good; a temporary data dir goes too. Does nothing in a forked child: when a worker ends, all
        `with` of the program that it was forked from end in it too."""
        if os.getpid() != self._owner:
            return
        if self._plan.directory:
            self.kill()  # there is nothing to keep in order
        else:
            self.stop()
        self._last_words = self.log()
        self._end()

    def wait(self, timeout: float | None = None) -> bool:
        """Whether it does not run, at the latest after so many seconds; `log()` says why it has ended."""
        return self._process is None or self._process.wait(timeout)

    @property
    def is_running(self) -> bool:
        """Whether its process is there; a frozen one is."""
        return self._process is not None and self._process.is_running()

    @property
    def pid(self) -> int:
        """Of its process; 0 before the first start."""
        return 0 if self._process is None else self._process.pid

    def log(self) -> str:
        """The end of what it has said since its start."""
        if self._log.closed:
            return self._last_words
        descriptor = self._log.fileno()  # whose place the member has too: it must not be moved
        size = os.fstat(descriptor).st_size
        return os.pread(descriptor, _LOG_BYTES, max(0, size - _LOG_BYTES)).decode(errors="replace")

    def _check_owner(self) -> None:
        if os.getpid() != self._owner:
            raise RuntimeError(f"member {self.name!r} belongs to process {self._owner}, which this one was forked from")

    def _end_by(self, number: int) -> None:
        self._check_owner()
        if self._process is not None:
            self._process.send(number)
            self._process.send(signal.SIGCONT)  # it may be frozen
            self._process.wait(None)

    def _signal(self, number: int) -> None:
        self._check_owner()
        if self._process is not None:
            self._process.send(number)

    def __enter__(self) -> Member:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *_: object) -> None:
        self.close()

    # --- Its clients -----------------------------------------------------------------------------------------

    @property
    def url(self) -> str:
        """Where it serves clients."""
        return self._plan.url

    def client(self, **options: Any) -> Client:
        """A client of this member; the arguments are those of `Client`. Over TLS it uses the member's own files where
        no others are named."""
        from dualmode.client.public.synchronous import Client

        return Client(self.url, **{**self._plan.client_files, **options})

    def async_client(self, **options: Any) -> AsyncClient:
        """The same for asyncio and trio."""
        from dualmode.client.public.asynchronous import AsyncClient

        return AsyncClient(self.url, **{**self._plan.client_files, **options})


def wait_until(
    is_true: Callable[[], bool], timeout: float, what: str, hindrance: Callable[[], str] = lambda: ""
) -> None:
    """Looks again and again. Raises TimeoutError naming `what` and what the last look met with; earlier, when the
    `hindrance` that there is has not gone for some seconds."""
    begun = free = time.monotonic()
    while True:
        trouble = ""
        try:
            if is_true():
                return
        except Exception as error:
            if is_of_signal_handler(error):
                raise
            trouble = str(error)
        now = time.monotonic()
        if hinders := hindrance():
            trouble = hinders
        else:
            free = now
        if now - begun > timeout or now - free > limits.EMBED_MINORITY_SECONDS:
            raise TimeoutError(f"{what} within {now - begun:.3g} s" + (trouble and f": {trouble}"))
        time.sleep(limits.EMBED_LOOK_SECONDS)
