"""The members of one history: calls that outlast elections, and the procedures of an operator."""

from __future__ import annotations

import re
import subprocess
import time
from contextlib import suppress
from functools import partial

import grpc

from tests.campaigns.histories.node import Node
from tests.harness.processes import environment, is_listening

ROOT = "root"
PASSWORD = "secret"
TIMEOUT_SECONDS = 60
_IDLE_SECONDS = 0.3
_MEMBERSHIP_CHANGES = ("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote")
_TRANSIENT_CODES = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
_TRANSIENT_TEXT = re.compile("deadline exceeded|context canceled|proposal dropped|not leader|timed out|no leader")
_STALE_TOKEN = re.compile("invalid auth token|revision (of auth store|in header) is old|user name is empty")


class BrokenError(Exception):
    """A member has exited, does not serve, or has the wrong state."""


class UnavailableError(Exception):
    """A call has failed in a way that an election or a restart explains."""


class StaleTokenError(UnavailableError):
    """A member has not accepted a token, and another login is needed."""


class RejectedError(BrokenError):
    """A member has rejected a call."""


class Cluster:
    """`nodes` are the members that have a data directory. The member list can have others, which never started."""

    def __init__(self, directory, flags):
        self.directory = directory
        self.nodes = []
        #: The peer URLs of former members, which can be used again.
        self.former_urls = []
        #: The IDs of learners whose URLs were updated. etcd lists them as voters, although Raft does not count them.
        self.mislabelled = set()
        #: The member ID and the kind of each alarm that the operator has ever raised.
        self.raised = set()
        self.has_run_dualmode = False
        self._flags = flags
        self._names = 0
        self._tokens = {}
        self._listed = None

    @property
    def running(self):
        return [node for node in self.nodes if node.process]

    def new_node(self, release, listen_urls=None):
        self._names += 1
        return Node(f"m{self._names}", self.directory, release, self._flags, listen_urls)

    def until(self, condition, description):
        """Return the first true result of `condition`. Raises BrokenError if a member exits or the time is up."""
        deadline, reason, pause_seconds = time.monotonic() + TIMEOUT_SECONDS, "", 0.01
        while time.monotonic() < deadline:
            for node in self.running:
                if not (node.may_exit or node.process.is_alive):
                    raise BrokenError(f"{node} has exited: {last_words(node.process.log_since_launch())}")
            try:
                if result := condition():
                    return result
            except UnavailableError as error:
                reason = f" ({error})"
            time.sleep(pause_seconds)
            pause_seconds = min(1.5 * pause_seconds, 0.3)
        raise BrokenError(f"not within {TIMEOUT_SECONDS} s: {description}{reason}")

    def call(self, node, method, user=ROOT, /, **fields):
        """Repeat a call until it gets a response. Raises RejectedError or BrokenError."""
        return self.until(lambda: [self.call_once(node, method, user, **fields)], f"{method} at {node}")[0]

    def outcome(self, node, method, user=ROOT, /, **fields):
        """Make a call that may be rejected, and return "ok" or the reason."""
        try:
            self.call(node, method, user, **fields)
        except RejectedError as error:
            return error.args[1]
        return "ok"

    def call_once(self, node, method, user=ROOT, /, **fields):
        """Make a call as `user`, if authentication is enabled. Raises UnavailableError or RejectedError."""
        return self._send(node, method, self.token(node, user), fields)

    def token(self, node, user=ROOT):
        """Return a token of `user`, which is empty while authentication is disabled."""
        if (node, user) not in self._tokens:
            self._tokens[node, user] = self._log_in(node, user)
        return self._tokens[node, user]

    def forget_tokens(self):
        self._tokens.clear()

    def _log_in(self, node, user):
        for issuer in (node, *self.running):  # A learner issues no tokens.
            try:
                token = self._send(issuer, "Authenticate", "", {"name": user, "password": PASSWORD}).token
                return token if issuer is node else self._adapted(token, node)
            except RejectedError as error:
                if "authentication is not enabled" in error.args[1]:
                    return ""
                if "learner" not in error.args[1]:
                    raise
        raise UnavailableError("no voter is running")

    def _adapted(self, token, learner):
        """Return the form of a voter's token that `learner` accepts. 3.5.3 lowered the index in simple tokens by 1."""
        if token.count(".") != 1:
            return token
        prefix, index = token.split(".")
        for candidate in (f"{prefix}.{int(index) + offset}" for offset in (0, -1, 1)):
            with suppress(StaleTokenError):
                self._send(learner, "Range", candidate, {"key": b"any", "serializable": True})
                return candidate
        raise UnavailableError(f"{learner} accepts no token")

    def _send(self, node, method, token, fields):
        if not node.is_connected and not is_listening(node.port):
            raise UnavailableError(f"{node} is not listening")
        if method in _MEMBERSHIP_CHANGES:
            self._listed = None
        node.client.token = token
        try:
            return node.client(method, **fields)
        except grpc.RpcError as error:
            code, text = error.code(), error.details()
        if _STALE_TOKEN.search(text):
            self.forget_tokens()
            raise StaleTokenError(f"{node}: {text}")
        if "for learner" in text or not (code in _TRANSIENT_CODES or _TRANSIENT_TEXT.search(text)):
            raise RejectedError(f"{node} has rejected {method}", text)
        node.disconnect()
        raise UnavailableError(f"{node}: {text}")

    def settle(self):
        """Wait until the running members have one leader and have applied its log, and return the leader."""

        def find_leader():
            statuses = {node: self.call_once(node, "Status") for node in self.running}
            for node, status in statuses.items():
                node.id = status.header.member_id
            committed = max(status.raftIndex for status in statuses.values())
            for node in [node for node, status in statuses.items() if status.raftAppliedIndex < committed]:
                self.until(partial(self._has_applied, node, committed), f"{node} applies entry {committed}")
            leaders = {status.leader for status in statuses.values()}
            return next((node for node in statuses if leaders == {node.id}), None)

        return self.until(find_leader, "the members have a leader")

    def _has_applied(self, node, index):
        return self.call_once(node, "Status").raftAppliedIndex >= index

    def listed(self):
        """Return the member list, in an order that does not depend on the IDs or the ports."""
        if self._listed is None:
            members = self.call(self.settle(), "MemberList").members
            self._listed = sorted(members, key=lambda member: (member.name, member.isLearner))
        return self._listed

    def voters(self):
        """Return the running members that vote."""
        ids = {member.ID for member in self.listed() if not member.isLearner} - self.mislabelled
        return [node for node in self.running if node.id in ids]

    def has_quorum(self, running=0, listed=0):
        """Return whether a quorum is left if the numbers of running and of listed voters change by these amounts."""
        return 2 * (len(self.voters()) + running) > sum(not member.isLearner for member in self.listed()) + listed

    def describe_founding(self, nodes, token):
        """Make `nodes` the members of a new cluster, without starting them."""
        self.nodes, self.mislabelled = nodes, set()
        shared = [f"--initial-cluster={_initial_cluster((node.name, node.peer_urls) for node in nodes)}"]
        for node in nodes:
            node.initial_flags = [*shared, f"--initial-cluster-token={token}", _advertised(node)]

    def start(self, nodes, *flags):
        for node in nodes:
            node.launch(*flags)
        self.forget_tokens()
        self._listed = None
        self.settle()

    def stop(self, nodes, is_killed, is_idle=False):
        """Stop or kill members, after they have applied all that was proposed.

        With `is_idle`, etcd first has time for the periodic commit of its database. etcd 3.5.1 always has, because a
        commit can store an entry's index without its changes, which only the next one repairs (etcd#13766).
        """
        leader = self.settle()
        if is_killed and (is_idle or any(node.release.version == (3, 5, 1) for node in nodes)):
            time.sleep(_IDLE_SECONDS)
        for node in sorted(nodes, key=lambda node: node is leader):
            if node is leader and len(self.running) == 1 and len(nodes) > 1 and not is_killed:
                self._wait_for_resignation(leader)
            node.stop(is_killed)

    def _wait_for_resignation(self, leader):
        """Give a leader without followers time to notice. It would otherwise wait 5 s for one of them to take over."""
        deadline = time.monotonic() + 1
        while leader.is_leader() and time.monotonic() < deadline:
            time.sleep(0.15)

    def add(self, through, urls, is_learner):
        """Add a member, and return the new member list. Raises RejectedError."""

        def listed_with_urls():
            members = self.call_once(through, "MemberList").members
            if not any(list(member.peerURLs) == urls for member in members):
                try:
                    self.call_once(through, "MemberAdd", peerURLs=urls, isLearner=is_learner)
                except RejectedError as error:
                    # The ID is a hash of the URLs and the current second, so it can be that of a removed member.
                    if not re.search("ID removed|not found|already exist", error.args[1]):
                        raise
                    time.sleep(0.3)
                return None
            # A member that starts asks any of the others for the list.
            others = (node for node in self.running if node in voters)
            return all(len(self.call_once(node, "MemberList").members) == len(members) for node in others) and members

        voters = self.voters()
        for node in voters:
            self.call(node, "Status")  # The addition can take the quorum that a login needs.
        return self.until(listed_with_urls, f"{through} adds a member")

    def join(self, node, through, is_learner):
        """Add `node` and launch it."""
        members = self.add(through, node.peer_urls, is_learner)
        names = {tuple(node.peer_urls): node.name}
        pairs = [(names.get(tuple(one.peerURLs), f"id{one.ID:x}"), one.peerURLs) for one in members]
        node.initial_flags = [f"--initial-cluster={_initial_cluster(pairs)}", "--initial-cluster-state=existing"]
        node.initial_flags.append(_advertised(node))
        self.nodes.append(node)
        node.launch()

    def remove(self, through, member_id, node):
        """Remove a member, and retire its `node` unless that is None."""
        if node:
            node.may_exit = True
        self.outcome(through, "MemberRemove", ID=member_id)
        if node:
            self.retire(node)
        # etcd writes the commit index only with the next entry. Killed earlier, it would need the removed voter.
        self.call(through, "Alarm")

    def retire(self, node):
        """Kill a member for good."""
        node.stop(is_killed=True)
        self.nodes.remove(node)
        self.former_urls.append(node.listen_urls)

    def save_snapshot(self, node):
        """Save a snapshot of `node`, and return its path."""
        self.call(node, "Status")  # This gives the client a token.
        path = self.directory / "snapshot.db"
        chunks = node.client.stream("Snapshot", {}, keep_open=False, timeout_seconds=TIMEOUT_SECONDS)
        try:
            path.write_bytes(b"".join(chunk.blob for chunk in chunks))
        except grpc.RpcError as error:
            raise BrokenError(f"{node} has not sent a snapshot: {error.details()}") from None
        return path

    def restore(self, snapshot, nodes, token):
        """Found a cluster of `nodes` from a snapshot."""
        self.describe_founding(nodes, token)
        for node in nodes:
            command = [node.release.restorer, "snapshot", "restore", snapshot, f"--name={node.name}"]
            command += [f"--data-dir={node.data_dir}", *node.initial_flags]
            result = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
            if result.returncode:
                raise BrokenError(f"the restore of {node} has failed: {last_words(result.stderr)}")
        self.start(nodes)

    def close(self):
        for node in self.nodes:
            node.stop(is_killed=True)


def _initial_cluster(pairs):
    return ",".join(f"{name}={url}" for name, urls in pairs for url in urls)


def _advertised(node):
    return f"--initial-advertise-peer-urls={','.join(node.peer_urls)}"


def last_words(log):
    """Return the line of a log that most likely says why the program has exited."""
    lines = log.splitlines() or [""]
    fatal = (line for line in lines if re.search(r'^panic|"level":"(panic|fatal)"|permanently removed', line))
    return next(fatal, lines[-1])[:600]
