"""Does: the process that members are forked from: `python -m dualmode.embed.fork_server DESCRIPTOR PROGRAM`.

Imports are most of a member's start. They are made here once; a member is then a fork, which serves in a tenth of the
time and shares the memory. Each request on the socket is one member: the request's number, its temporary directory and
its flags, and the descriptors of its line to the program and of its log. The answer repeats the request's number, since
whoever asked may have been interrupted meanwhile, and has the process's number, or why there is none.

This process ends with the program, however that ended, and its members end with it: a thread in each waits for that. A
program that is killed cannot clean up, so a member removes its temporary directory itself.
"""

from __future__ import annotations

import gc
import json
import os
import select
import shutil
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Final, NoReturn

from dualmode.client.readiness import open_process, wait_readable
from dualmode.runtime.garbage_collection import quick_imports

if TYPE_CHECKING:
    from dualmode.config.settings import MemberSettings, ProxySettings

#: The options of such a member, as one message.
EMBED_REQUEST_BYTES: Final = 64 * 1024

#: Without a pidfd (an old kernel, a sandbox) the parent is looked at this often.
_LOOK_SECONDS: Final = 0.5
READY: Final = b"ready\n"


def serve(requests: socket.socket, program: int) -> None:
    """Forks members until the program has ended: `program` is its process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # ^C is the program's
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody asks here how a member ended
    try:
        with quick_imports("rich"):
            for module in ("main", "start", "lifecycle", "runtime.log", "member.start"):
                import_module(f"dualmode.{module}")
    except Exception as error:  # a package that is missing, or is not for this Python
        if _wait(requests, program) and (message := requests.recv(EMBED_REQUEST_BYTES)):
            _answer(requests, json.loads(message)[0], 0, f"{type(error).__name__}: {error}")
        return
    gc.freeze()  # the collector of a member would copy these pages by looking at them
    newest: dict[str, int] = {}  # temporary directory -> the member that had it last
    try:
        _fork_members(requests, program, newest)
    finally:
        for directory, number in newest.items():
            _kill(number)
            shutil.rmtree(directory, ignore_errors=True)


def _fork_members(requests: socket.socket, program: int, newest: dict[str, int]) -> None:
    while _wait(requests, program):
        message, descriptors, _, _ = socket.recv_fds(requests, EMBED_REQUEST_BYTES, 2)
        if not message:
            return
        request, directory, flags = json.loads(message)
        if directory in newest:  # it has ended, unless the program does not know of it
            _kill(newest[directory])
        number = os.fork()
        if number == 0:
            requests.close()
            _become_member(directory, flags, *descriptors)
        if directory:
            newest[directory] = number
        for descriptor in descriptors:
            os.close(descriptor)
        _answer(requests, request, number)


def _answer(requests: socket.socket, request: int, number: int, fault: str = "") -> None:
    with suppress(ConnectionError):  # the program has ended meanwhile
        requests.send(json.dumps([request, number, fault]).encode())


def _kill(number: int) -> None:
    """Ends a member and waits for that. One that has ended is no child any more, and its number may be another's."""
    with suppress(ChildProcessError, ProcessLookupError):
        os.waitpid(number, os.WNOHANG)
        os.kill(number, signal.SIGKILL)
        os.waitpid(number, 0)


def _wait(requests: socket.socket, program: int) -> bool:
    """Until there is a request; False when the program has ended. Its forked children may hold the socket open."""
    poller = select.poll()
    poller.register(requests, select.POLLIN)
    handle = open_process(program)
    if handle is not None:
        poller.register(handle, select.POLLIN)
    try:
        while os.getppid() == program:
            ready = poller.poll(_LOOK_SECONDS * 1000 if handle is None else None)
            if any(descriptor == requests.fileno() for descriptor, _ in ready):
                return True
        return False
    finally:
        if handle is not None:
            os.close(handle)


def _become_member(directory: str, flags: list[str], line: int, log: int) -> NoReturn:
    """In the fork: serves until it is told to stop. `line` says to the program that it serves, and by its end that it
    has ended."""
    from dualmode.main import main
    from dualmode.start import start_of

    code = 1
    try:
        os.setpgid(0, 0)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)  # the kernel's word to a stopped process whose parent has died
        for standard in (1, 2):
            os.dup2(log, standard)
        os.close(log)
        threading.Thread(target=_end_with, args=(os.getppid(), directory), name="parent", daemon=True).start()

        def run_mode(settings: MemberSettings | ProxySettings) -> int:
            from dualmode import lifecycle

            start = start_of(settings)

            async def tells(*, ready: object) -> None:
                await start(ready=lambda: _tell(line))

            return lifecycle.run(tells, {})

        if directory:
            with suppress(FileExistsError):
                os.mkdir(directory, 0o700)
            # Data that is gone after a crash need not reach the disk.
            os.fsync = os.fdatasync = _nothing  # type: ignore[assignment]
        code = main(["member", *flags], {}, run_mode)
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)  # what the template would do at its exit is not a member's


def _nothing(descriptor: object) -> None:
    """In place of a wait for the disk."""


def _tell(line: int) -> None:
    try:
        os.write(line, READY)
    except BrokenPipeError:  # whoever wanted this member was interrupted: nobody knows of it
        os.kill(os.getpid(), signal.SIGTERM)


def _end_with(parent: int, directory: str) -> None:
    """Waits for the parent's end, in a thread."""
    handle = open_process(parent)
    if handle is not None and os.getppid() == parent:
        wait_readable(handle)
    while os.getppid() == parent:
        time.sleep(_LOOK_SECONDS)
    if not directory:
        os.kill(os.getpid(), signal.SIGTERM)  # in order: its data stays
        return
    # Renamed first: the store still writes, and would make the directory anew.
    gone = f"{directory}.gone"
    with suppress(OSError):
        os.rename(directory, gone)
    for path in (gone, directory):
        shutil.rmtree(path, ignore_errors=True)
    os._exit(1)


if __name__ == "__main__":
    serve(socket.socket(fileno=int(sys.argv[1])), int(sys.argv[2]))
