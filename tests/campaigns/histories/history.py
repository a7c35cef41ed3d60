"""One history: etcd's past, the oracle, and the moves with their checks."""

from __future__ import annotations

import shutil
import subprocess
import time
from dataclasses import dataclass, field
from random import Random

from tests.campaigns.histories import checks
from tests.campaigns.histories.cluster import BrokenError, Cluster
from tests.campaigns.histories.moves import UNCONFIRMED, Move
from tests.campaigns.histories.operations import DAILY_USE, EVENTS, FAMILIES, Step

CLEAN, REFUSED, WARNED, ETCD_BROKEN, FAILED = OUTCOMES = ("clean", "refused", "warned", "etcd-broken", "failed")
FLAGS = ("--heartbeat-interval=50", "--election-timeout=500", "--bcrypt-cost=4", "--strict-reconfig-check=false")
#: Long enough for one of dualmode's comparisons, and for the repetition that precedes an alarm.
_COMPARISON_SECONDS = 4
_FAMILY_WEIGHTS = {"keys": 3, "leases": 2, "accounts": 4, "members": 6, "alarms": 1, "restarts": 1}


@dataclass
class Result:
    seed: int
    outcome: str = ETCD_BROKEN
    #: The moves that were made, or what went wrong.
    summary: str = ""
    steps: list[str] = field(default_factory=list)

    def __str__(self):
        return f"seed {self.seed}: {self.outcome}: {self.summary}"


def run_history(seed, releases, directory, skipped=()):
    """Run a history in the new `directory`, without the steps whose numbers are in `skipped`, and return its result."""
    directory.mkdir()
    history = _History(seed, releases, directory, skipped)
    try:
        history.run()
    except BrokenError as error:
        history.result.summary = ": ".join(error.args)
    finally:
        history.cluster.close()
    return history.result


class _History:
    """Each step has a random generator of its own, so that leaving one out changes the others as little as possible."""

    def __init__(self, seed, releases, directory, skipped):
        self.result = Result(seed)
        self._releases = releases
        self._skipped = skipped
        self._rng = rng = Random(seed)
        self._number = 0
        self._was_warned = False
        flags = [*FLAGS, f"--snapshot-count={rng.choice((5, 20, 100_000, 100_000, 100_000))}"]
        if rng.random() < 0.4:  # A killed etcd then leaves many entries that its database lacks.
            flags.append("--backend-batch-interval=1h")
        if rng.random() < 0.5:
            (directory / "jwt.key").write_text("a key for the tokens of one history")
            flags.append(f"--auth-token=jwt,priv-key={directory / 'jwt.key'},sign-method=HS256,ttl=1h")
        self.cluster = Cluster(directory, flags)
        self._note(" ".join(flags[len(FLAGS) :]))

    def run(self):
        self._live_on_etcd()
        step = self._step(Move)
        versions = checks.cluster_versions(self.cluster)
        step.stop(list(self.cluster.nodes), is_killed=step.chance(0.5))
        state, writes = self._ask_oracle(versions)
        self.result.outcome, self.cluster.has_run_dualmode = FAILED, True
        moves = [self._first_move(step)]
        self._check(state, versions, writes)
        self._use()
        refusals = step.refusals
        for _ in range(self._rng.choice((0, 1, 1, 2))):
            self._period(self._rng.randint(0, 4))
            state, versions = checks.agreed_state(self.cluster), checks.cluster_versions(self.cluster)
            step = self._step(Move)
            moves.append(self._later_move(step))
            self._check(state, versions)
            self._use()
            refusals += step.refusals
        step = self._step(Step)
        node = step.rng.choice(self.cluster.nodes)
        self._note(f"kill {node}, write, and start it again")
        checks.stop_one(self.cluster, node)
        checks.agreed_state(self.cluster)
        self.result.outcome = WARNED if self._was_warned else REFUSED if refusals else CLEAN
        self.result.summary = f"{', '.join(moves)} after {self._number} steps"

    def _note(self, text):
        self.result.steps.append(f"{self._number:3} {text}")

    def _step(self, kind):
        self._number += 1
        return kind(self.cluster, self._releases, Random(f"{self.result.seed} {self._number}"), self._note)

    def _do(self, operation):
        step = self._step(Step)
        if self._number not in self._skipped:
            operation(step)
            self.cluster.settle()
            if self.cluster.has_run_dualmode:
                self._align_roles()

    def _align_roles(self):
        if has_differed := checks.align_roles(self.cluster):
            self._note("  warned: revoke the ranges that differ, and grant them again")
            self._was_warned = True
        return has_differed

    def _live_on_etcd(self):
        rng = self._rng
        release = rng.choice([self._releases[0], *self._releases])
        nodes = [self.cluster.new_node(release) for _ in range(rng.choice((1, 2, 3, 3)))]
        self._note(f"found {', '.join(map(str, nodes))}")
        self.cluster.describe_founding(nodes, "first")
        self.cluster.start(nodes)
        self._do(Step.put)
        if rng.random() < 0.7:
            self._do(Step.create_accounts)
            self._do(Step.switch_authentication)
        events = rng.choices(EVENTS, k=2)  # A restore or an upgrade can erase the traces of another event.
        for _ in range(rng.randint(1, 3)):
            self._period(rng.randint(2, 6))
            if rng.random() < 0.8:
                self._do(rng.choice(events))
        self._period(rng.randint(0, 3))

    def _period(self, length):
        families = self._rng.choices(list(_FAMILY_WEIGHTS), list(_FAMILY_WEIGHTS.values()), k=self._rng.randint(1, 3))
        for _ in range(length):
            self._do(self._rng.choice(FAMILIES[self._rng.choice(families)]))

    def _use(self):
        """Use a mixed cluster, and give its members time to raise a false alarm."""
        if len({node.is_dualmode for node in self.cluster.nodes}) == 1:
            return
        deadline = time.monotonic() + _COMPARISON_SECONDS
        for operation in self._rng.sample(DAILY_USE, 6):
            self._do(operation)
        time.sleep(max(0, deadline - time.monotonic()))
        checks.agreed_state(self.cluster)

    def _ask_oracle(self, versions):
        """Restart etcd on copies of the stopped members' directories, and return its state and its users' writes.

        The copies stay as NAME.before, as the directories were before the first move. `versions` gains etcd's.
        """
        nodes = self.cluster.nodes
        for node in nodes:
            _copy(node.data_dir, node.data_dir.with_suffix(".before"))
        self._note("restart etcd as the oracle")
        self.cluster.start(nodes)
        state = checks.agreed_state(self.cluster)
        writes = checks.write_through_each(self.cluster)
        versions |= checks.cluster_versions(self.cluster)
        self.cluster.close()
        for node in nodes:
            shutil.rmtree(node.data_dir)
            _copy(node.data_dir.with_suffix(".before"), node.data_dir)
        return state, writes

    def _first_move(self, step):
        """Start the stopped cluster with one, all or one more of its members on dualmode."""
        nodes, name = self.cluster.nodes, step.rng.choice(("convert one", "convert all", "join"))
        converted = {"convert one": [step.rng.choice(nodes)], "convert all": list(nodes), "join": []}[name]
        for node in nodes:
            if node not in converted:
                node.launch()
        if converted:
            step.convert_stopped(converted)
        else:
            self.cluster.start([])
            step.join()
        return name

    def _later_move(self, step):
        programs = {node.is_dualmode for node in self.cluster.nodes}
        moves = [Move.join] + [Move.convert] * 2 * (False in programs) + [Move.go_back] * 3 * (True in programs)
        move = step.rng.choice(moves)
        move(step)
        return move.__name__.replace("_", " ")

    def _check(self, expected, versions, writes=None):
        """Require the state from before a move, apart from a member that has joined, and that writes work."""
        has_aligned = self._align_roles()
        state = checks.agreed_state(self.cluster)
        if has_aligned:
            access = {name: state[name] for name in state if name.startswith(("role ", "readable ", "auth revision"))}
            expected, writes = expected | access, None
        for node in self.cluster.nodes:
            if UNCONFIRMED in node.process.log_since_launch():
                raise BrokenError(f"{node} has waited, although the members agree")
        joined = {f"member {node.id:x}" for node in self.cluster.nodes[-1:] if node.dualmode_flags} - set(expected)
        if text := checks.differences(expected, {name: state[name] for name in state if name not in joined}):
            raise BrokenError(f"the move has changed the state: {text}")
        # The version rises to that of the oldest member at a moment of the leader's choosing.
        allowed = versions | {min(node.release for node in self.cluster.nodes).cluster_version}
        if not (found := checks.cluster_versions(self.cluster)) <= allowed:
            raise BrokenError(f"the move has changed the cluster version from {versions} to {found}")
        outcomes = checks.write_through_each(self.cluster)
        if writes and (text := checks.differences(writes, outcomes)):
            raise BrokenError(f"the move has changed who may write: {text}")


def _copy(source, target):
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)  # Most of each log file is a hole.
