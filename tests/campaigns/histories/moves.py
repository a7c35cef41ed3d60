"""The moves between etcd and dualmode, as docs/migrating.md describes them."""

from __future__ import annotations

import re
from functools import partial

from tests.campaigns.histories.checks import differences
from tests.campaigns.histories.cluster import TIMEOUT_SECONDS, BrokenError, last_words
from tests.campaigns.histories.operations import Step
from tests.harness.forked import ForkedProcess

#: A refused conversion with this advice is followed. Any other exit of dualmode is a failure.
_ADVICE = re.compile(r"start etcd once(?: with `(.*?)`)?")
#: What a new member logs if it differs from its peers, or cannot be compared with them.
UNCONFIRMED = "this member serves no clients"


class Move(Step):
    """One move, on a cluster that is running unless the method says otherwise."""

    #: How many conversions and joins dualmode has refused.
    refusals = 0

    def convert_stopped(self, nodes):
        """Start dualmode on the directories of stopped etcd members, and follow the advice of each refusal."""
        refused = self._launch_converting(nodes)
        self.refusals += len(refused)
        for node, flags in refused.items():
            self.note(f"  refused: start etcd on {node.name} {' '.join(flags)}")
            node.launch(*flags)
        self.cluster.start([])
        for node in refused:
            self.stop([node], is_killed=False)
            if self._launch_converting([node]):
                raise BrokenError(f"the conversion of {node} was refused again after its advice was followed")
            self.cluster.start([])

    def _launch_converting(self, nodes):
        """Launch dualmode, and return the members that it has refused to convert, with the advised flags of etcd."""
        self.note(f"convert {', '.join(map(str, nodes))}")
        for peer in self.cluster.running:
            self.cluster.until(peer.versions, f"{peer} serves its peers")
        files, refused = {node: node.files() for node in nodes}, {}
        for node in nodes:
            node.is_dualmode = node.may_exit = True
            node.launch()
        for node in nodes:
            self.cluster.until(partial(_has_converted_or_exited, node.process), f"{node} converts")
            node.may_exit = False
            if advice := _ADVICE.search(node.process.log_since_launch()):
                node.stop(is_killed=False)
                if changed := differences(files[node], node.files()):
                    raise BrokenError(f"the refused conversion of {node} has changed its files: {changed}")
                node.is_dualmode, refused[node] = False, (advice[1] or "").split()
        return refused

    def _some(self, is_dualmode):
        """Stop one or all of the members that run the given program, and return them."""
        nodes = [node for node in self.cluster.nodes if node.is_dualmode == is_dualmode]
        nodes = nodes if self.chance(0.4) else [self.rng.choice(nodes)]
        self.stop(nodes, self.chance(0.4))
        return nodes

    def convert(self):
        self.convert_stopped(self._some(is_dualmode=False))

    def go_back(self):
        """Convert some members for etcd."""
        nodes = self._some(is_dualmode=True)
        self.note(f"go back to etcd on {', '.join(node.name for node in nodes)}")
        for node in nodes:
            output = self._back_to_etcd(node)
            # A peer notices the end of a connection a moment later. The command's advice is to repeat it.
            if "still connected" in output:
                self.cluster.until(lambda node=node: "still connected" not in self._back_to_etcd(node), "the notice")
            allowed = re.search(r"Start etcd (3\.\d)(?: or (3\.\d))?", output)
            if allowed and node.release.cluster_version not in allowed.groups():
                raise BrokenError(f"{node} cannot go back to {node.release}: {allowed[0]}")
            node.is_dualmode = False
        self.cluster.start(nodes)

    def _back_to_etcd(self, node):
        log = self.cluster.directory / f"{node.name}-back.log"
        log.unlink(missing_ok=True)
        process = ForkedProcess(["back-to-etcd", *node.arguments()], log)
        try:
            code = process.wait(TIMEOUT_SECONDS)
        finally:
            process.kill()
        if code:
            raise BrokenError(f"back-to-etcd has failed on {node}: {last_words(log.read_text())}")
        return log.read_text()

    def join(self):
        """Add a dualmode member as a voter, or as a learner that is then promoted. Follow its advice if it refuses."""
        voter = self.rng.choice(self.cluster.voters())
        node = self._join_once()
        if self._serves(node):
            return self._promote(node)
        if node.fingerprint() == voter.fingerprint():
            raise BrokenError(f"{node} serves no clients, although it has the keys and the users of {voter}")
        self.refusals += 1
        self.note(f"  refused: remove {node}")
        member_id = int(re.search(r"ctl member remove (\w+)", node.process.log_since_launch())[1], 16)
        self.cluster.remove(voter, member_id, node)
        self._lead_with_converted_member()
        if not self._serves(node := self._join_once()):
            raise BrokenError(f"{node} serves no clients, although the advice of its predecessor was followed")
        return self._promote(node)

    def _join_once(self):
        members, node = self.cluster.listed(), self.new_node()
        is_learner = self.chance(0.4) and not any(member.isLearner for member in members)
        node.is_dualmode = True
        node.dualmode_flags = [f"--highest-cluster-version={node.release.cluster_version}"]
        self.note(f"join {node} as a {'learner' if is_learner else 'voter'}")
        self.cluster.join(node, self.rng.choice(self.cluster.voters()), is_learner)
        return node

    def _serves(self, node):
        """Wait until a new member serves clients, or has refused to, and return whether it serves."""

        def decision():
            if UNCONFIRMED in node.process.log_since_launch():
                return "refuses"
            return self.cluster.call_once(node, "Status") and "serves"

        return self.cluster.until(decision, f"{node} serves") == "serves"

    def _lead_with_converted_member(self):
        voters = self.cluster.voters()
        node = self.rng.choice([node for node in voters if not node.is_dualmode] or voters)
        if not node.is_dualmode:
            self.stop([node], is_killed=False)
            self.convert_stopped([node])
        self.note(f"make {node} the leader")
        self.cluster.until(lambda: self._leads(node), f"{node} leads")

    def _leads(self, node):
        if (leader := self.cluster.settle()) is not node:
            self.cluster.call_once(leader, "MoveLeader", targetID=node.id)
        return leader is node

    def _promote(self, node):
        self.cluster.settle()
        self.cluster.until(lambda: node in self.cluster.voters() or self._try_promotion(node), f"{node} is promoted")

    def _try_promotion(self, node):
        self.cluster.outcome(self.cluster.settle(), "MemberPromote", ID=node.id)


def _has_converted_or_exited(process):
    return not process.is_alive or "converted etcd's data" in process.log_since_launch()
