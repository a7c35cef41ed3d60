"""etcdctl prints the same for dualmode as for etcd, directly, with TLS and through a proxy. So does `dualmode ctl`."""

from __future__ import annotations

import pytest

from tests.harness.server_under_test import IS_MULTI_MEMBER
from tests.system.interop.ctl import InProcessRunner, Output, ServerGroup
from tests.system.interop.scenarios import Scenario, load

pytestmark = pytest.mark.interop


@pytest.mark.parametrize("scenario", load(), ids=lambda scenario: scenario.name)
def test_commands_print_the_same_as_against_etcd(server_group: ServerGroup, scenario: Scenario) -> None:
    """A scenario is a list of etcdctl commands. The first runner's output (etcdctl against etcd) is the reference.

    The others use dualmode directly, with TLS or through a proxy, or run `dualmode ctl` against etcd.
    """
    if scenario.needs_3_5 and server_group.is_etcdctl_3_4:
        pytest.skip("these flags need etcdctl 3.5")
    if IS_MULTI_MEMBER and scenario.name in ("health", "members", "status of the cluster"):
        pytest.skip("the output lists all three members")
    differences = []
    for step in scenario.steps:
        expected, *outputs = server_group.run(step.command, step.stdin)
        for runner, output in zip(server_group.runners[1:], outputs, strict=True):
            if isinstance(runner, InProcessRunner) and scenario.name == "delete with --range":
                continue  # etcdctl 3.5.1 lacks this flag
            if not is_same(output, expected, isinstance(runner, InProcessRunner)):
                found = (("etcd", expected), (runner.name, output))
                texts = (f"--- {name}, exit code {result.code}\n{result.out}{result.error}" for name, result in found)
                differences.append("\n".join([f"etcdctl {step}", *texts]))
    if differences:
        pytest.fail("\n\n".join(differences), pytrace=False)


def is_same(output: Output, expected: Output, is_dualmode_ctl: bool) -> bool:
    """Compare outputs, allowing for dualmode's different help text."""
    if is_dualmode_ctl and "USAGE:" in expected.out + expected.error:
        return output.code == expected.code
    return output == expected


@pytest.mark.parametrize(
    ("command", "steps", "lines"),
    [
        ("watch a --rev={r1}", ("put a 1", "put b 1", "put a 2", "del a"), 3 * 3),
        ("watch --prefix k --rev={r3} -w json", ("put k1 1", "put k2 2", "del --prefix k"), 1),
        ("watch --prefix k --prev-kv --rev={r1}", ("put k 1", "put k 2", "del k"), 3 + 5 + 5),
        ("watch b d --rev={r3} -w fields --prev-kv", ("put b 1", "put c 1", "del b d"), 30),
        ("watch --prefix '' --rev={r1}", ("put a 1", "put k 1"), 6),
        ("watch a --rev={r2} --progress-notify", ("put a 1", "put a 2"), 3),
        ("watch a --rev={r1} -- sh -c 'echo $ETCD_WATCH_VALUE at $ETCD_WATCH_REVISION'", ("put a 7",), 4),
        ("lease keep-alive {lease0}", ("put a 1",), 1),
    ],
)
def test_streaming_commands_print_the_same_as_against_etcd(
    server_group: ServerGroup, command: str, steps: tuple[str, ...], lines: int
) -> None:
    """`command` streams the effects of `steps`, and its first `lines` lines of output are compared.

    `{rN}` stands for the initial revision plus N, and `{lease0}` for the first granted lease.
    """
    if "progress-notify" in command and server_group.is_etcdctl_3_4:
        pytest.skip("--progress-notify needs etcdctl 3.5")
    if "lease" in command:
        server_group.run("lease grant 1000")
    expected, *outputs = server_group.watch(command, steps, lines)
    assert expected.count("\n") == lines, f"etcd printed an unexpected number of lines:\n{expected}"
    assert outputs == [expected] * len(outputs)


def test_an_interactive_watch_prints_the_same_as_against_etcd(server_group: ServerGroup) -> None:
    """`{r1}` is the revision of the first put. The two events print 6 lines."""
    lines = "watch a --rev={r1}\nwatch --prefix b --rev={r1} --prev-kv\n"
    # The order of events from two watches on one stream is unspecified.
    expected, *outputs = (
        sorted(output.splitlines()) for output in server_group.watch("watch -i", ("put a 1", "put b1 1"), 6, lines)
    )
    assert len(expected) == 6
    assert outputs == [expected] * len(outputs)


def test_a_watch_of_a_compacted_revision_fails_like_etcd(server_group: ServerGroup) -> None:
    """`{rN}` is the revision of the Nth put. `run` returns etcd's output first, then that of each tested server."""
    for step in ("put a 1", "put a 2", "put a 3", "compaction {r3}"):
        server_group.run(step)
    expected, *outputs = server_group.run("watch a --rev={r1}")
    assert "compacted" in expected.error
    assert outputs == [expected] * len(outputs)
