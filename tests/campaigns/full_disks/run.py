"""One run: start a cluster on small volumes, fill it, follow the page, and check that writes resume."""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

import grpc

from dualmode.api import etcdserverpb as pb
from dualmode.api.key_range import prefix_end
from tests.campaigns.full_disks.filling import KEPT, PARTS, UNWANTED, fill
from tests.campaigns.full_disks.plan import Plan
from tests.campaigns.linearizability.volume import Volume
from tests.campaigns.runbooks.operator import Operator
from tests.campaigns.runbooks.page import operators_environment, runbooks
from tests.harness.cluster import Cluster, Program
from tests.harness.grpc_client import Client, error_of, try_put
from tests.harness.waiting import eventually

_MIB: Final = 1 << 20
_STEP: Final = "3. Otherwise, make the store smaller"
#: The key that the operator deletes in step 4, if writes still fail.
_LAST_KEY: Final = "last"
_REMOVED: Final = "removed"
_MAX_ROUNDS: Final = 30
_SETTLING_SECONDS: Final = 120.0
#: The quota is not what is tested, and a busy machine should cause no election.
_FLAGS: Final = (f"--quota-backend-bytes={8 << 30}", "--election-timeout=3000")


def run_plan(plan: Plan, directory: Path, report: Callable[[str], None], program: Program = "dualmode") -> None:
    """Carry out `plan` in the empty `directory`, where the logs stay. Raises AssertionError or StuckError."""
    sizes = plan.sizes_mib
    volumes = {name: directory / ("shared" if plan.is_shared else f"{name}-volume") for name in sizes}
    with ExitStack() as stack:
        for volume, size_mib in {volumes[name]: size for name, size in sizes.items()}.items():
            stack.callback(volume.with_suffix(".img").unlink, missing_ok=True)
            stack.callback(Volume(volume, size_mib * _MIB).close)
            _take_space(volume, size_mib, plan)
        for name, volume in volumes.items():
            (volume / name).mkdir(0o700)
            (directory / name).symlink_to(volume / name)
        cluster = stack.enter_context(
            Cluster(directory, (*_FLAGS, f"--storage-engine={plan.engine}"), has_relays=False)
        )
        cluster.start_new(dict.fromkeys(sizes, program))
        if plan.absent:
            cluster.stop(plan.absent)
        cluster.wait_for_leader()
        clients = {member.name: cluster.connect(member) for member in cluster.running_members()}
        # A member with less space than a quorum needs may fill up completely. The page says so.
        needed = [name for name in clients if sizes[name] >= plan.quorum_mib]
        roomiest = max(clients, key=sizes.__getitem__)

        def note(text: str) -> None:
            report(f"{text}; MiB free: {[shutil.disk_usage(one).free // _MIB for one in volumes.values()]}")

        eventually(partial(try_put, clients[roomiest], _LAST_KEY), "the cluster accepts writes")
        kept = fill(plan, [clients[name] for name in ([roomiest] if plan.uses_roomiest else needed)])
        _wait_until_settled(clients, needed)
        note(f"writes are refused, with {kept} keys to keep")
        if plan.has_clean_up:
            for volume in volumes.values():
                (volume / _REMOVED).unlink(missing_ok=True)
            if plan.removed_mib:
                eventually(partial(try_put, clients[roomiest], "margin"), "the members have noticed the free space")
            deleted = _clean_up([clients[name] for name in needed])
            _wait_until_settled(clients, needed)
            note(f"simultaneous deletions have removed {deleted} keys")
        environment = operators_environment(directory) | {"ETCDCTL_ENDPOINTS": cluster.endpoints()}
        with Operator(directory, environment) as operator:
            spare = [cluster.members[name].target for name in clients if name not in needed]
            rounds = next((one for one in range(1, _MAX_ROUNDS) if _follow_step(plan, operator, spare, note)), 0)
            assert rounds, "the deletion is still refused"
            if not try_put(clients[roomiest], "again"):
                note("writes still fail, so one more key is deleted")
                operator.run(f"dualmode ctl del {_LAST_KEY}")
                _follow_step(plan, operator, spare, note)
        for name in needed:
            eventually(lambda name=name: try_put(clients[name], "again"), f"{name} accepts writes")
            counts = [
                clients[name].Range(key=prefix, range_end=prefix_end(prefix), count_only=True).count
                for prefix in (KEPT, UNWANTED)
            ]
            # A write that has timed out may have been applied.
            assert counts[0] >= kept, f"{name} has {counts[0]} of {kept} keys"
            assert counts[1] == 0, f"{name} still has {counts[1]} deleted keys"
        assert len(cluster.pids()) == len(clients), "a member has exited"
        note(f"writes resume after {rounds} rounds")


def _wait_until_settled(clients: dict[str, Client], names: list[str]) -> None:
    for name in names:
        eventually(partial(_has_settled, clients[name]), f"{name} has settled", _SETTLING_SECONDS)


def _has_settled(client: Client) -> bool:
    """Return whether a member has applied all writes. An operator takes that long."""
    return error_of(client.call, method="Range", request=pb.RangeRequest(key=KEPT), timeout_seconds=2) is None


def _take_space(volume: Path, size_mib: int, plan: Plan) -> None:
    """Add the files of other programs to a volume."""
    copies = len(plan.volumes_mib) if plan.is_shared else 1
    with (volume / _REMOVED).open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, max(1, copies * plan.removed_mib * _MIB))
    if plan.usable_mib:
        left_bytes = copies * (size_mib // 10 + plan.usable_mib * size_mib // plan.quorum_mib) * _MIB
        with (volume / "other").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, max(1, shutil.disk_usage(volume).free - left_bytes))


def _clean_up(clients: list[Client]) -> list[int]:
    """Delete one part through each member at the same moment, or what its error suggests. Return the keys of each."""
    with ThreadPoolExecutor(len(clients)) as threads:
        ranges = list(threads.map(_largest_deletion, clients, PARTS))
        return list(threads.map(_delete, clients, ranges))


def _largest_deletion(client: Client, prefix: bytes) -> dict[str, bytes]:
    """Return the range of `prefix`, or the smaller one that a member suggests. This deletes nothing."""
    whole = {"key": prefix, "range_end": prefix_end(prefix)}
    try:
        client.Txn(failure=[{"request_delete_range": whole}])  # Without conditions, this branch never runs.
    except grpc.RpcError as error:
        if found := re.search(r"`dualmode ctl del (\S+) (\S+)`", error.details()):
            return {"key": found[1].encode(), "range_end": found[2].encode()}
    return whole


def _delete(client: Client, interval: dict[str, bytes]) -> int:
    """Return the number of deleted keys, or 0 after a refusal or a timeout. The page has to cope with either."""
    try:
        return int(client.DeleteRange(**interval).deleted)
    except grpc.RpcError:
        return 0


def _follow_step(plan: Plan, operator: Operator, spare: list[str], note: Callable[[str], None]) -> bool:
    """Run the page's commands once, and return whether its own deletion was accepted.

    Only commands at the endpoints in `spare` may fail.
    """
    is_complete = True
    for command in runbooks(["recover/disk-full"], heading_levels=3)[_STEP].splitlines():
        began = time.monotonic()
        output, has_failed = _run(operator, command)
        while has_failed and "the disk is too full" in output:
            is_complete, smaller = False, re.search(r"`(dualmode ctl del [^`]*)`", output)
            output, has_failed = _run(operator, smaller[1]) if smaller else ("", False)
            if smaller and plan.is_impatient and not has_failed:
                output, has_failed = _run(operator, command)
                is_complete = not has_failed
        if has_failed and "timed out" in output and spare and spare[0] in operator.run("echo $ETCDCTL_ENDPOINTS"):
            note(f"`{command}` has timed out, so the fullest member is left out")
            operator.run(f"ETCDCTL_ENDPOINTS=$(tr , '\\n' <<<$ETCDCTL_ENDPOINTS | grep -vxF {spare[0]} | paste -sd ,)")
            return False
        failed_at = re.findall(r"Failed to defragment etcd member\[(.*?)\]", output)
        is_excused = failed_at and set(failed_at) <= set(spare)
        if "ctl" in command and "=" not in command:
            note(f"{command.split()[2]} took {time.monotonic() - began:.0f} s: {output.strip()[:40]!r}")
        assert not has_failed or is_excused, f"`{command}` printed:\n{output}"
    return is_complete


def _run(operator: Operator, command: str) -> tuple[str, bool]:
    """Return a command's output, and whether it has failed."""
    output = operator.run(f"{command} || echo '--- failed'")
    return output, "--- failed" in output
