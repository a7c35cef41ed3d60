"""The behaviour of `dualmode ctl` with signals, pipes, terminals and shell completion."""

from __future__ import annotations

import fcntl
import os
import pty
import re
import select
import signal
import struct
import subprocess
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import dualmode
from tests.harness.processes import free_port
from tests.harness.waiting import eventually
from tests.system.interop.server_pool import ServerPool
from tests.system.interop.shell import SCRIPT_TIMEOUT_SECONDS, Shell

pytestmark = pytest.mark.interop


def test_an_interrupt_stops_the_enclosing_shell_loop(member: dualmode.Member, shell: Shell) -> None:
    """bash continues a loop if a command handles Ctrl-C by exiting with its own status."""
    loop = shell.start('for key in a b; do etcdctl watch "$key" || true; echo "after $key"; done')
    with member.client() as etcd:
        etcd.put("a", "1")
        assert loop.stdout is not None
        eventually(lambda: etcd.put("a", "1") and bool(select.select([loop.stdout], [], [], 0)[0]), "the watch prints")
    os.killpg(loop.pid, signal.SIGINT)
    out, _ = loop.communicate(timeout=SCRIPT_TIMEOUT_SECONDS)
    assert loop.returncode == -signal.SIGINT
    assert "after" not in out


def test_a_closed_pipe_terminates_a_command_with_sigpipe(member: dualmode.Member, shell: Shell) -> None:
    with member.client() as etcd:
        etcd.put("large", "x" * 1_000_000)
    for buffered in ("", "1"):
        output = shell.run(
            f"set +o pipefail; PYTHONUNBUFFERED={buffered} etcdctl get large | head -c 7; echo ${{PIPESTATUS[0]}}"
        )
        assert output == f"large\nx{128 + signal.SIGPIPE}\n"


def test_standard_streams_may_be_closed(member: dualmode.Member, shell: Shell) -> None:
    """Output must not go to a file or socket that reuses a closed descriptor."""
    shell.run("etcdctl put a 1 >&- && etcdctl get a >&- 2>&- <&-")
    with member.client() as etcd:
        assert etcd.get("a").value == b"1"
    assert shell.run("etcdctl put b <&- 2>/dev/null || echo $?") == "128\n"  # no value: bad arguments


def test_certificates_can_be_read_from_pipes(server_pool: ServerPool, shell: Shell) -> None:
    """A pipe, such as `<(kubectl get secret ...)`, can be read only once."""
    server = server_pool.tested(tls=True)
    files = server_pool.certificates()
    shell.environment["ETCDCTL_ENDPOINTS"] = server.url
    flags = (
        f"--cacert <(cat {files.authority}) --cert <(cat {files.client_certificate}) --key <(cat {files.client_key})"
    )
    assert shell.run(f"etcdctl {flags} put piped 1; etcdctl {flags} get piped") == "OK\npiped\n1\n"


@pytest.mark.full
def test_a_password_is_read_from_standard_input(member: dualmode.Member, shell: Shell) -> None:
    """The newline is stripped, and empty input from a failed command does not create an unprotected account."""
    with dualmode.Member() as other:
        shell.environment["ETCDCTL_ENDPOINTS"] = other.url
        shell.run(
            """
            printf 'two words\\r\\n' | etcdctl user add root --interactive=false
            etcdctl user grant-role root root || { etcdctl role add root; etcdctl user grant-role root root; }
            etcdctl auth enable
            """
        )
        assert shell.run("etcdctl --user 'root:two words' put a 1; echo 'two words' | etcdctl --user root get a") == (
            "OK\na\n1\n"
        )
        refused = shell.run("true | etcdctl --user 'root:two words' user add open --interactive=false 2>&1 || echo $?")
        assert refused == "Error: no password on standard input\n128\n"


def test_watch_exits_when_its_command_fails(member: dualmode.Member, shell: Shell) -> None:
    """The output is the event (PUT, a, 1), followed by etcdctl's exit status, which is 1 and not the command's 7."""
    with member.client() as etcd:
        revision = etcd.put("a", "1").revision
    assert shell.run(f"etcdctl watch a --rev={revision} -- sh -c 'exit 7' || echo $?") == "PUT\na\n1\n1\n"


def interactive_watch(shell: Shell, lines: str) -> Any:
    """Start an interactive watch with this input, keeping stdin open and merging stderr into stdout."""
    watch = shell.start("exec etcdctl watch -i 2>&1")
    assert watch.stdin is not None
    watch.stdin.write(lines)
    watch.stdin.flush()
    return watch


def test_an_interactive_watch_line_can_specify_a_command(member: dualmode.Member, shell: Shell) -> None:
    """The command runs after the event is printed. Closing standard input exits with status 3 (invalid input)."""
    with member.client() as etcd:
        revision = etcd.put("a", "1").revision
    watch = interactive_watch(shell, f"watch a --rev={revision} -- sh -c 'echo $ETCD_WATCH_VALUE'\n")
    assert [watch.stdout.readline() for _ in range(4)] == ["PUT\n", "a\n", "1\n", '"1"\n']
    watch.stdin.close()
    assert watch.wait(SCRIPT_TIMEOUT_SECONDS) == 3


def test_a_refused_interactive_watch_does_not_cancel_the_others(member: dualmode.Member, shell: Shell) -> None:
    """`watch b a` is refused for its reversed range. Closing standard input exits with status 3 (invalid input)."""
    watch = interactive_watch(shell, "watch b a\nwatch a\n")
    assert watch.stdout.readline().startswith("watch was canceled (")
    with member.client() as etcd:
        eventually(lambda: etcd.put("a", "1") and bool(select.select([watch.stdout], [], [], 0)[0]), "the watch prints")
    assert watch.stdout.readline() == "PUT\n"
    watch.stdin.close()
    assert watch.wait(SCRIPT_TIMEOUT_SECONDS) == 3


def test_an_interactive_watch_exits_when_its_command_fails(member: dualmode.Member, shell: Shell) -> None:
    """The watch exits even though standard input is still open."""
    with member.client() as etcd:
        revision = etcd.put("a", "1").revision
    watch = interactive_watch(shell, f"watch a --rev={revision} -- false\n")
    assert watch.wait(SCRIPT_TIMEOUT_SECONDS) == 1
    assert watch.stdout.read().endswith("Error: the command false exited with status 1\n")


def test_a_compacted_watch_prints_the_compact_revision(member: dualmode.Member, shell: Shell) -> None:
    with member.client() as etcd:
        etcd.put("a", "1")
        revision = etcd.put("a", "2").revision
        etcd.compact(revision)
    output = shell.run("etcdctl watch a --rev=1 -w json 2>/dev/null || echo $?")
    assert f'"CompactRevision":{revision},"Canceled":true,' in output
    assert output.endswith("}\n5\n")  # exit status 5: interrupted


def test_missing_tls_files_and_the_v2_api_are_refused(member: dualmode.Member, shell: Shell) -> None:
    """Status 128 is etcdctl's exit status for bad arguments."""
    for command in ("etcdctl --cacert /none get a", "etcdctl --cert /none get a", "ETCDCTL_KEY=/none etcdctl get a"):
        assert shell.run(f"{command} 2>/dev/null || echo $?") == "128\n", command
    assert shell.run("ETCDCTL_API=2 etcdctl get a 2>&1 || echo $?").startswith("Error: unsupported API version: 2")


@pytest.mark.full
def test_a_user_name_may_contain_a_colon(shell: Shell) -> None:
    """This requires the password to be passed separately."""
    with dualmode.Member() as other:
        shell.environment["ETCDCTL_ENDPOINTS"] = other.url
        output = shell.run(
            """
            etcdctl user add root --new-user-password=r; etcdctl user grant-role root root
            etcdctl user add a:b --new-user-password=x; etcdctl user grant-role a:b root
            etcdctl user add c:d --no-password
            etcdctl auth enable >/dev/null
            etcdctl --user a:b --password x user list
            """
        )
        assert output.splitlines()[-3:] == ["a:b", "c:d", "root"]


def test_a_lock_is_held_as_long_as_its_command_runs(member: dualmode.Member, shell: Shell) -> None:
    """The lock stays held even if the holder is signalled to stop."""
    first = shell.start("exec etcdctl lock mutex -- sh -c 'echo begun; read line; echo $line; exit 7'")
    assert first.stdin is not None
    assert first.stdout is not None
    assert first.stdout.readline() == "begun\n"
    first.terminate()
    second = shell.start("exec etcdctl lock mutex -- echo second")
    with member.client() as etcd:
        eventually(lambda: len(etcd.get_prefix("mutex/")) == 2, "the second client waits")
    assert second.poll() is None
    first.stdin.write("ends\n")
    first.stdin.close()
    assert first.stdout.read() == "ends\n"
    assert first.wait(SCRIPT_TIMEOUT_SECONDS) == 7
    assert second.communicate(timeout=SCRIPT_TIMEOUT_SECONDS)[0] == "second\n"


def test_a_lock_reports_a_missing_response_but_not_a_long_queue(member: dualmode.Member, shell: Shell) -> None:
    with member.client() as etcd, etcd.lock("queue"):
        queued = shell.start("exec etcdctl --command-timeout 5s lock queue -- echo acquired")
        eventually(lambda: len(etcd.get_prefix("queue/")) == 2, "the client waits")
        # This one starts later, so its warning shows that the first one's timeout has passed too.
        lost = shell.start(f"ETCDCTL_ENDPOINTS=127.0.0.1:{free_port()} exec etcdctl --command-timeout 5s lock queue")
        assert select.select([lost.stderr], [], [], SCRIPT_TIMEOUT_SECONDS)[0]
        assert "no response from" in lost.stderr.readline()
    assert queued.communicate(timeout=SCRIPT_TIMEOUT_SECONDS) == ("acquired\n", "")


@pytest.mark.parametrize("claim", ["lock mutex", "elect mutex value"])
def test_a_signal_releases_a_claim_or_cancels_the_wait(member: dualmode.Member, shell: Shell, claim: str) -> None:
    holder = shell.start(f"exec etcdctl {claim}")
    assert holder.stdout is not None
    assert holder.stdout.readline().startswith("mutex/")
    waiting = shell.start("exec etcdctl lock mutex -- echo acquired")
    with member.client() as etcd:
        eventually(lambda: len(etcd.get_prefix("mutex/")) == 2, "the second client waits")
        waiting.terminate()
        assert waiting.communicate(timeout=SCRIPT_TIMEOUT_SECONDS) == ("", "Error: context canceled\n")
        assert (waiting.returncode, len(etcd.get_prefix("mutex/"))) == (1, 1)
        holder.send_signal(signal.SIGINT)
        assert holder.wait(SCRIPT_TIMEOUT_SECONDS) == 0
        assert not etcd.get_prefix("mutex/")


@pytest.mark.parametrize(
    ("command", "message"), [("", "session expired"), ("-- sh -c 'echo begun; exec sleep 600'", "the lock was lost")]
)
def test_a_lost_lock_ends_its_holder(member: dualmode.Member, shell: Shell, command: str, message: str) -> None:
    holder = shell.start(f"exec etcdctl lock lost {command}")
    assert holder.stdout is not None
    assert holder.stdout.readline()
    with member.client() as etcd:
        etcd.delete_prefix("lost/")
    assert message in holder.communicate(timeout=SCRIPT_TIMEOUT_SECONDS)[1]
    assert holder.returncode == (255 if command else 1)


def test_killing_a_lock_holder_terminates_its_command(shell: Shell) -> None:
    """No process would be left to renew the lock."""
    holder = shell.start(
        "exec etcdctl lock mutex -- sh -c 'trap \"echo terminated; exit\" TERM; echo begun; sleep 60 & wait'"
    )
    assert holder.stdout is not None
    assert holder.stdout.readline() == "begun\n"
    holder.kill()
    assert holder.stdout.readline() == "terminated\n"
    holder.wait()


def test_edit_ignores_a_trailing_newline_added_by_the_editor(member: dualmode.Member, shell: Shell) -> None:
    """vi and nano add one, which can break a program that reads the value as a port number.

    The sed command acts as such an editor. A value that already ended with a newline keeps it.
    """
    with member.client() as etcd:
        etcd.put("port", "8080")
        etcd.put("text", "one\n")
        shell.environment["VISUAL"] = r"sed -i -e s/8080/9090/ -e s/one/two/ -e $a\\"
        shell.run("etcdctl edit port; etcdctl edit text")
        assert [etcd.get(key).value for key in ("port", "text")] == [b"9090", b"two\n"]


@contextmanager
def run_in_terminal(
    command: list[str], environment: dict[str, str], columns: int
) -> Iterator[tuple[int, subprocess.Popen[bytes]]]:
    """Run a command in a terminal of the given width."""
    terminal, child_terminal = pty.openpty()
    fcntl.ioctl(child_terminal, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    child = subprocess.Popen(
        command,
        stdin=child_terminal,
        stdout=child_terminal,
        stderr=child_terminal,
        env=environment,
        start_new_session=True,
    )
    os.close(child_terminal)
    try:
        yield terminal, child
    finally:
        child.kill()
        child.wait()
        os.close(terminal)


def read_until(terminal: int, wanted: str) -> str:
    """Read terminal output up to the given text, without cursor and colour codes."""
    seen, deadline = b"", time.monotonic() + SCRIPT_TIMEOUT_SECONDS
    while wanted not in (text := re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", seen.decode())):
        assert time.monotonic() < deadline, text
        if select.select([terminal], [], [], 0.1)[0]:
            seen += os.read(terminal, 65536)
    return text


def test_top_names_the_release_of_dualmode(member: dualmode.Member, shell: Shell) -> None:
    command = ["etcdctl", "--endpoints", member.url, "top"]
    with run_in_terminal(command, shell.environment, 200) as (terminal, _):
        assert f" dualmode/{dualmode.__version__} " in read_until(terminal, "dualmode/")


def test_top_fits_its_table_into_80_columns(member: dualmode.Member, shell: Shell) -> None:
    """`top` names the unreachable member and exits on `q`."""
    unreachable = f"http://127.0.0.1:{free_port()}"
    command = ["etcdctl", "--endpoints", f"{member.url},{unreachable}", "top", "--interval=0.1"]
    with run_in_terminal(command, shell.environment, 80) as (terminal, child):
        shown = read_until(terminal, f"{unreachable}: ")
        table = shown.split(f"{unreachable}: ")[0].splitlines()
        assert member.url in table[1]
        assert max(map(len, table)) <= 80
        os.write(terminal, b"q")
        assert child.wait(SCRIPT_TIMEOUT_SECONDS) == 0


@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("endpoint hea", ["health"]),
        ("--endpoints=127.0.0.1:2379 get --pre", ["--prefix"]),
        ("-w js", ["json"]),
        ("--write-out=t", ["table"]),
        ("snapshot restore back", ["file"]),
        ("--cacert back", ["file"]),
    ],
)
def test_bash_completes_commands_flags_values_and_file_names(shell: Shell, typed: str, offered: list[str]) -> None:
    """The test calls the completion script as bash does, with `:` and `=` as separate words.

    "file" means that the script asked bash, through `compopt`, to complete a file name.
    """
    words = re.sub("([=:])", r" \1 ", typed)
    script = f"""
        compopt() {{ COMPREPLY+=(file); }}
        source <(etcdctl completion bash)
        COMP_WORDS=(etcdctl {words})
        COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
        _etcdctl_complete etcdctl
        printf '%s\\n' "${{COMPREPLY[@]}}"
    """
    assert shell.run(script).splitlines() == offered
