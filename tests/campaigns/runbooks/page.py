"""The shell commands of the manual's runbooks, adapted so that tests can run them."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).parents[3]
#: A heading, or a block of commands with the block of output that may follow it.
STEP = re.compile(r"^#+ ([^\n]*)|^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```)?", re.MULTILINE | re.DOTALL)
#: The pages whose `sh` blocks run on the cluster, in this order.
PAGES = ("recover/manual-clusters", "recover/quota")
#: The key of the commands that start the cluster and its backup job.
SET_UP = "Setting up the cluster"
SNAPSHOTS = "Single snapshots"
#: The command that causes the failure which a runbook repairs, by heading. Each is one line.
FAILURES = {
    "Replacing a failed member": "kill -9 $(cat m3.pid)",
    "Recovering from quorum loss": "kill -9 $(cat m2.pid m3.pid); kill $(cat m1.pid); wait $(cat m1.pid)",
    "Restoring a cluster": "kill -9 $(cat m1.pid m2.pid m3.pid); rm -r m1.etcd m2.etcd m3.etcd",
}
#: Shell functions for the commands that tests run between the runbooks. The manual itself uses none.
FUNCTIONS = r"""
start() { dualmode member --config-file $1.yml "${@:3}" & echo $! >$1.pid; }  # NAME PORT-PREFIX [FLAGS]
healthy() { until dualmode ctl endpoint health --cluster; do sleep 1; done; }
id_of() { dualmode ctl member list | awk -F ', ' -v name=$1 '$3 == name {print $1}'; }
has_member() { dualmode ctl member list | grep "$1"; }
join() {  # NAME PORT-PREFIX
    local url=https://127.0.0.1:${2}380
    if [ -e $1.etcd ]; then mv $1.etcd $(mktemp -d $1.old.XXXX); fi
    until dualmode ctl member add $1 --learner --peer-urls $url || has_member "unstarted, , $url,"; do sleep 1; done
    start $1 $2 --initial-cluster-state existing
    until dualmode ctl member promote $(id_of $1) || has_member "$url,.*false"; do sleep 1; done
}
"""
ROTATION = "Rotating certificates"
#: The three steps by which docs/tls.md replaces a CA by hand.
ROTATE_CA = """
HOSTS=127.0.0.1
cp -p certs/*.pem "$(mktemp -d certs.old.XXXXXX)"    # a copy to go back to; it includes the old CA's key
new=$(mktemp -d certs.new.XXXXXX)
dualmode certs create --dir "$new" --hosts "$HOSTS" --client-cn root

{ echo; cat "$new/ca.pem"; } >>certs/ca.pem          # the old file may lack its last newline
dualmode ctl endpoint health --cluster --wait 5m &&
    mv "$new"/{server,peer,proxy,client}*.pem certs/ &&
    dualmode ctl endpoint health --cluster --wait 5m &&
    mv "$new"/{ca,ca-key}.pem certs/ && rmdir "$new" &&
    dualmode ctl endpoint health --cluster --wait 5m
"""
#: The distance between the second bytes of the members' addresses.
_ADDRESS_STEP = 60
#: A member's address in the manual. Its port starts with the member's number, or with the variable that holds it.
_MEMBER_ADDRESS = re.compile(r"127\.0\.0\.1(?=:(?:([1-3])23\d\d|\$\{(\w+)\}))")
_BACKGROUND_COMMAND = re.compile(r"^ *dualmode (?:member --config-file|backup take) ([\w$]+).* &$", re.MULTILINE)


def runbooks(pages: Sequence[str] = PAGES, heading_levels: int = 2) -> dict[str, str]:
    """Return the commands of each section that has any, by heading, exactly as the manual shows them.

    A heading that is deeper than `heading_levels` does not begin a section.
    """
    text = "\n".join((ROOT / "docs" / f"{page}.md").read_text(encoding="utf-8") for page in pages)
    found = {}
    for part in re.split(rf"^#{{1,{heading_levels}}} ", text, flags=re.MULTILINE)[1:]:
        commands = [block for _, block, _ in STEP.findall(part) if block]
        if commands and not part.startswith("Symptom\n"):
            found[part.partition("\n")[0]] = "\n".join(commands)
    return found


def _set_up() -> str:
    """Return the commands for the tutorial's cluster, made manual as the recovery page says, and for its backups."""
    page = (ROOT / "docs" / f"{PAGES[0]}.md").read_text(encoding="utf-8")
    [members] = re.findall(r"^initial-cluster: .*\n", page, re.MULTILINE)
    commands = runbooks(["tutorial"])["4. Start a cluster"].removesuffix("dualmode ctl diagnose\n")
    commands, count = re.subn(r"cluster-hosts: .*\ncluster-size: .*\n", members, commands)
    assert count == 1, "the tutorial's cluster has changed"
    commands = commands.replace("certs create", 'certs create --hosts "$HOSTS"')
    return f"HOSTS=127.0.0.1\n{commands}{runbooks(['backup'])['Taking backups']}"


def blocks() -> dict[str, str]:
    """Return the set-up and the runbooks prepared for a test, by heading.

    The set-up also defines `FUNCTIONS`, a repair starts with its line of `FAILURES`, and each background process
    leaves its ID in NAME.pid.
    """
    found = {SET_UP: _set_up(), **runbooks(), ROTATION: ROTATE_CA, SNAPSHOTS: runbooks(["backup"])[SNAPSHOTS]}
    found = {heading: _BACKGROUND_COMMAND.sub(r"\g<0> echo $! >\1.pid", text) for heading, text in found.items()}
    for heading, prelude in {SET_UP: FUNCTIONS, **FAILURES}.items():
        found[heading] = f"{prelude}\n{found[heading]}"
    return found


def with_lost_responses(commands: str) -> str:
    """Make each membership change fail after it has taken effect, as when the command times out too early."""
    wrapped, count = re.subn(r"(dualmode ctl|etcdctl)( \$\w+)? member (add|remove|promote)", r"lose \g<0>", commands)
    assert count, "the commands change no member"
    return f'lose() {{ "$@" >/dev/null; return 1; }}\n{wrapped}'


def own_address() -> str:
    """Return a loopback address unique to this process, so that all its ports are free."""
    pid = os.getpid()
    return f"127.{1 + (pid >> 16) % _ADDRESS_STEP}.{pid >> 8 & 255}.{pid & 255}"


def member_address(address: str, number: int | str) -> str:
    """Return the address of a member, derived from `own_address()`. `number` may be a shell expression."""
    first, second, rest = address.split(".", 2)
    if isinstance(number, int):
        return f"{first}.{int(second) + _ADDRESS_STEP * number}.{rest}"
    return f"{first}.$(({second} + {_ADDRESS_STEP} * {number})).{rest}"


def moved(commands: str, address: str) -> str:
    """Rewrite `commands` for separate machines: each member gets its own address.

    Anything else moves to `address`. Linux still connects from 127.0.0.1, so that stays in HOSTS.
    """
    commands = _MEMBER_ADDRESS.sub(
        lambda found: member_address(address, int(found[1]) if found[1] else f"${{{found[2]}:0:1}}"), commands
    )
    hosts = ",".join(["127.0.0.1", *(member_address(address, number) for number in range(4))])
    return commands.replace("127.0.0.1", address).replace(f"HOSTS={address}", f"HOSTS={hosts}")


def operators_environment(directory: Path) -> dict[str, str]:
    """Return an environment with `dualmode` on the path and without the user's etcd or dualmode variables."""
    program = directory / "bin" / "dualmode"
    program.parent.mkdir()
    program.write_text(f"#!{sys.executable}\nfrom dualmode.main import console\nconsole()\n")
    program.chmod(0o755)
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "DUALMODE"))}
    path = f"{program.parent}:{os.environ['PATH']}"
    return kept | {"PATH": path, "PYTHONPATH": str(ROOT), "PYTHON": sys.executable}
