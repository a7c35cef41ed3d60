"""What applications and operators do to a cluster. Each operation draws its details, and reports them to `note`."""

from __future__ import annotations

from dualmode.api import authpb, etcdserverpb
from tests.campaigns.histories.cluster import PASSWORD, ROOT, RejectedError
from tests.campaigns.histories.node import new_url

#: Each of these users starts with a role of the same name, which may use the keys below /NAME/.
USERS = ("ann", "bob")
ROLES = (*USERS, "extra")
KEYS = tuple(f"/{owner}/{number}".encode() for owner in (*USERS, "other") for number in (1, 2))
LEASES = (1, 2, 3)
NOSPACE, CORRUPT = 1, 2
#: None of `LEASES` expires during a history.
_TTL_SECONDS = 36_000
_MAX_MEMBERS = 4
_SHORT_LEASE = 9


class Step:
    """One operation on a settled cluster. A method returns without a note if the cluster's state rules it out."""

    def __init__(self, cluster, releases, rng, note):
        self.cluster = cluster
        self.releases = releases
        self.rng = rng
        self.note = note

    def chance(self, probability):
        return self.rng.random() < probability

    def send(self, method, user=ROOT, through=None, /, **fields):
        """Make a call through any voter, note it, and return whether it has succeeded."""
        node = through or self.rng.choice(self.cluster.voters())
        outcome = self.cluster.outcome(node, method, user, **fields)
        details = " ".join(f"{name}={' '.join(str(value).split())}" for name, value in fields.items())
        self.note(f"{user} at {node}: {method} {details} -> {outcome}")
        return outcome == "ok"

    @property
    def has_one_release(self):
        """Whether a request that releases apply differently is safe to send, because etcd itself cannot diverge."""
        return len({node.release for node in self.cluster.nodes}) == 1

    # Keys, leases and alarms

    def _user(self):
        return self.rng.choice((ROOT, *USERS))

    def _put_fields(self):
        fields = {"key": self.rng.choice(KEYS), "value": b"%d" % self.rng.randrange(1000)}
        return fields | ({"lease": self.rng.choice(LEASES)} if self.chance(0.3) else {})

    def put(self):
        for _ in range(self.rng.randint(1, 3)):
            self.send("Put", self._user(), **self._put_fields())

    def delete(self):
        self.send("DeleteRange", self._user(), key=self.rng.choice(KEYS), range_end=self.rng.choice((b"", *KEYS)))

    def transact(self):
        put = etcdserverpb.PutRequest(**self._put_fields(), prev_kv=self.chance(0.5))
        operation = etcdserverpb.RequestOp(request_put=put)
        if self.chance(0.5):
            operation = etcdserverpb.RequestOp(request_txn=etcdserverpb.TxnRequest(success=[operation]))
        self.send("Txn", self._user() if self.has_one_release else ROOT, success=[operation])

    def compact(self):
        revision = self.cluster.call(self.cluster.settle(), "Status").header.revision
        self.send("Compact", revision=self.rng.randint(1, revision), physical=True)

    def share_lease(self):
        lease = self.rng.choice(LEASES)
        self.send("LeaseGrant", ID=lease, TTL=_TTL_SECONDS + self.rng.randrange(100))
        for user in self.rng.sample(USERS, self.rng.randint(0, 2)):
            self.send("Put", user, key=f"/{user}/{self.rng.randint(1, 2)}".encode(), lease=lease)

    def revoke_lease(self):
        if not self.has_one_release:
            self.cluster.forget_tokens()
        self.send("LeaseRevoke", self._user(), ID=self.rng.choice(LEASES))

    def _change_roles(self, node):
        """Raise the auth revision. The tokens stay in use, as those of other clients would."""
        if self.has_one_release:
            self.cluster.outcome(node, "RoleAdd", name="passing")
            self.cluster.outcome(node, "RoleDelete", role="passing")

    def release_lock(self):
        """Hold a key as root while the roles change, and then revoke its lease."""
        node, lease = self.rng.choice(self.cluster.voters()), self.rng.choice(LEASES)
        self.send("LeaseGrant", ROOT, node, ID=lease, TTL=_TTL_SECONDS)
        self.send("Put", ROOT, node, key=self.rng.choice(KEYS), lease=lease)
        self._change_roles(node)
        self.send("LeaseRevoke", ROOT, node, ID=lease)

    def expire_lease(self):
        """Let a key expire while the roles keep changing."""
        node = self.rng.choice(self.cluster.voters())

        def has_expired():
            self._change_roles(node)
            return _SHORT_LEASE not in [lease.ID for lease in self.cluster.call(node, "LeaseLeases").leases]

        self.send("LeaseGrant", ROOT, node, ID=_SHORT_LEASE, TTL=1)
        self.send("Put", self._user(), key=self.rng.choice(KEYS), lease=_SHORT_LEASE)
        self.cluster.until(has_expired, "the lease expires")

    def raise_alarm(self):
        """Raise an alarm, which some requests then meet. Mostly it is disarmed before long."""
        kind = self.rng.choice((NOSPACE, NOSPACE, CORRUPT))
        alarm = {"memberID": self.rng.choice(self.cluster.nodes).id, "alarm": kind}
        self.cluster.raised.add((alarm["memberID"], kind))
        self.send("Alarm", action="ACTIVATE", **alarm)
        self.rng.choice((self.put, self.delete, self.transact))()
        if self.chance(0.6):
            self.send("Alarm", action="DEACTIVATE", **alarm)
        if self.cluster.has_run_dualmode:
            # A restarted etcd 3.4 would repeat these requests under other alarms, and leave the others. A change of the
            # roles makes it save its position. Until the first move, the oracle shows what such a restart does.
            self.send("RoleAdd", name="position")
            self.send("RoleDelete", role="position")

    # Accounts

    def create_accounts(self):
        node = self.cluster.voters()[0]
        for name in (ROOT, *USERS):
            self.cluster.outcome(node, "UserAdd", name=name, password=PASSWORD)
            self.cluster.outcome(node, "RoleAdd", name=name)
            self.cluster.outcome(node, "UserGrantRole", user=name, role=name)
        for name in USERS:
            own = authpb.Permission(permType="READWRITE", key=f"/{name}/".encode(), range_end=f"/{name}0".encode())
            self.cluster.outcome(node, "RoleGrantPermission", name=name, perm=own)
        self.note("create the users and their roles")

    def switch_authentication(self):
        self.send("AuthEnable" if self.chance(0.8) else "AuthDisable")
        self.cluster.forget_tokens()

    def _permission(self):
        """Draw any two bounds, so that the range can also be empty, inverted, open or a single key."""
        key = self.rng.choice(KEYS)
        end = self.rng.choice((b"", b"\0", key, key + b"z", self.rng.choice(KEYS)))
        if end not in (b"", b"\0") and end <= key and not self.has_one_release:
            end = b""
        return authpb.Permission(permType=self.rng.randrange(3), key=key, range_end=end)

    def grant(self):
        role = self.rng.choice(USERS if self.chance(0.8) else ROLES)
        for _ in range(self.rng.choice((1, 1, 2, 3, 16 if self.has_one_release else 1))):
            self.send("RoleGrantPermission", name=role, perm=self._permission())

    def narrow_grant(self):
        """Withdraw write access to a prefix whose key has a permission too, in a role with several others."""
        role = self.rng.choice(USERS)
        prefix = {"key": b"/shared", "range_end": b"/sharee"}
        others = [{"key": b"/shared" + b"/x" * number} for number in range(self.rng.randint(1, 7))]
        for permission in (prefix | {"permType": "READWRITE"}, *others, prefix):
            self.send("RoleGrantPermission", name=role, perm=permission)

    def revoke(self):
        permission = self._permission()
        self.send(
            "RoleRevokePermission", role=self.rng.choice(ROLES), key=permission.key, range_end=permission.range_end
        )

    def change_account(self):
        user, role = self.rng.choice(USERS), self.rng.choice(ROLES)
        changes = [
            ("UserAdd", {"name": user, "password": PASSWORD}),
            ("UserDelete", {"name": user}),
            ("UserChangePassword", {"name": user, "password": PASSWORD}),
            ("UserGrantRole", {"user": user, "role": role}),
            ("UserRevokeRole", {"name": user, "role": role}),
            ("RoleAdd", {"name": role}),
            ("RoleDelete", {"role": role}),
        ]
        method, fields = self.rng.choice(changes)
        self.send(method, **fields)
        self.cluster.forget_tokens()

    # Members

    def new_node(self):
        """Return a member with the cluster's oldest release, on new ports or on those of a former member."""
        taken = {url for member in self.cluster.listed() for url in member.peerURLs}
        free = [urls for urls in self.cluster.former_urls if taken.isdisjoint(urls)]
        urls = free[-1] if self.chance(0.6) and free else None
        return self.cluster.new_node(min(node.release for node in self.cluster.nodes), urls)

    def add_member(self):
        """Add a learner or a voter. Some are never started."""
        if len(self.cluster.listed()) >= _MAX_MEMBERS:
            return self.remove_member()
        node, through, is_learner = self.new_node(), self.rng.choice(self.cluster.voters()), self.chance(0.5)
        is_started = self.chance(0.6) or not (is_learner or self.cluster.has_quorum(listed=1))
        role = "learner" if is_learner else "voter"
        self.note(f"{through}: add the {role} {node} at {node.peer_urls[0]}{'' if is_started else ', never started'}")
        try:
            if is_started:
                self.cluster.join(node, through, is_learner)
                self._enable_tokens(node)
            else:
                self.cluster.add(through, node.peer_urls, is_learner)
                self.cluster.former_urls.append(node.listen_urls)
        except RejectedError as error:
            self.note(f"  -> {error.args[1]}")
        return None

    def _enable_tokens(self, node):
        """Restart an etcd that rejects all simple tokens until then, if it has joined by a snapshot."""
        if node.release.version != (3, 5, 1):
            return
        # Only its log can tell, because a learner cannot be queried without a token.
        self.cluster.until(lambda: "ready to serve client" in node.process.log_since_launch(), f"{node} serves")
        if "applied snapshot" in node.process.log_since_launch():
            node.stop(is_killed=False)
            self.cluster.start([node])

    def remove_member(self):
        member, voters = self.rng.choice(self.cluster.listed()), self.cluster.voters()
        node = next((node for node in self.cluster.nodes if node.id == member.ID), None)
        others = [voter for voter in voters if voter is not node]
        if not others or (node in voters and not self.cluster.has_quorum(running=-1, listed=-1)):
            return
        through = self.rng.choice(others)
        self.note(f"{through}: remove {node or 'a member that is not running'} at {member.peerURLs[0]}")
        self.cluster.remove(through, member.ID, node)

    def replace_member(self):
        self.remove_member()
        self.add_member()

    def promote(self):
        members = self.cluster.listed()
        member = self.rng.choice([member for member in members if member.isLearner] or members)
        self.send("MemberPromote", ROOT, self.cluster.settle(), ID=member.ID)

    def update_urls(self):
        member = self.rng.choice(self.cluster.listed())
        node = next((node for node in self.cluster.nodes if node.id == member.ID), None)
        urls = self.rng.sample(node.listen_urls, self.rng.randint(1, 2)) if node else [new_url()]
        if self.send("MemberUpdate", ID=member.ID, peerURLs=urls) and member.isLearner:
            self.cluster.mislabelled.add(member.ID)

    def mistype_member(self):
        """Send a change that etcd writes to its log and then rejects."""
        members = self.cluster.listed()
        one, other = self.rng.choice(members), self.rng.choice(members)
        changes = [
            ("MemberAdd", {"peerURLs": [one.peerURLs[0], new_url()], "isLearner": self.chance(0.5)}),
            ("MemberRemove", {"ID": one.ID ^ 1}),
            ("MemberUpdate", {"ID": one.ID ^ (one is other), "peerURLs": list(other.peerURLs)}),
        ]
        method, fields = self.rng.choice(changes)
        self.send(method, **fields)

    # Processes

    def stop(self, nodes, is_killed):
        is_idle = self.chance(0.5)
        self.note(f"{'kill' if is_killed else 'stop'} {', '.join(map(str, nodes))}{', idle' if is_idle else ''}")
        self.cluster.stop(nodes, is_killed, is_idle)

    def restart(self):
        """Restart one member, which may miss some writes, or all."""
        nodes = list(self.cluster.nodes) if self.chance(0.3) else [self.rng.choice(self.cluster.nodes)]
        misses_writes = self.chance(0.4) and len(nodes) == 1 and self.cluster.has_quorum(running=-1)
        self.stop(nodes, self.chance(0.6))
        if misses_writes:
            self.put()
        self.note("start again")
        self.cluster.start(nodes)

    def upgrade(self):
        """Upgrade the members with the oldest release one by one. The operator may stop halfway."""
        oldest = min(node.release for node in self.cluster.nodes)
        newer = [release for release in self.releases if release > oldest]
        if not newer:
            return
        target = self.rng.choice(newer) if self.has_one_release else max(node.release for node in self.cluster.nodes)
        nodes = [node for node in self.cluster.nodes if node.release < target]
        for node in nodes[: 1 if self.chance(0.2) else None]:
            self.note(f"upgrade {node} to {target}")
            self.cluster.stop([node], is_killed=False)
            node.release = target
            self.cluster.start([node])

    def force(self):
        survivor = self.rng.choice(self.cluster.voters())
        self.stop(list(self.cluster.nodes), self.chance(0.85))
        for node in [node for node in self.cluster.nodes if node is not survivor]:
            self.cluster.retire(node)
        self.note(f"start {survivor} with --force-new-cluster")
        self.cluster.start([survivor], "--force-new-cluster")

    def restore(self):
        source, former = self.rng.choice(self.cluster.voters()), list(self.cluster.nodes)
        snapshot = self.cluster.save_snapshot(source)
        release = max(node.release for node in former)
        for node in former:
            self.cluster.retire(node)
        # The same URLs and the same token give the same member IDs again.
        urls = [node.listen_urls for node in former] if self.chance(0.6) else [None] * self.rng.choice((1, 3))
        nodes, token = [self.cluster.new_node(release, one) for one in urls], self.rng.choice(("first", "second"))
        where = "the same" if urls[0] else "new"
        self.note(f"restore a snapshot of {source} as {', '.join(map(str, nodes))}, on {where} URLs, token {token}")
        self.cluster.restore(snapshot, nodes, token)


#: A period of a history draws from only some of these families, so that others are absent for a long time.
FAMILIES = {
    "keys": (Step.put, Step.put, Step.delete, Step.transact, Step.transact, Step.compact),
    "leases": (Step.share_lease, Step.share_lease, Step.revoke_lease),
    "accounts": (Step.grant, Step.grant, Step.grant, Step.revoke, Step.change_account, Step.switch_authentication),
    "members": (
        *(Step.add_member, Step.add_member, Step.remove_member, Step.replace_member, Step.replace_member),
        *(Step.promote, Step.update_urls, Step.mistype_member),
    ),
    "alarms": (Step.raise_alarm,),
    "restarts": (Step.restart,),
}
#: What a cluster does after a move, in addition to a period.
DAILY_USE = (
    *(Step.put, Step.delete, Step.transact, Step.compact, Step.compact, Step.restart, Step.restart),
    *(Step.release_lock, Step.release_lock, Step.expire_lease, Step.grant, Step.narrow_grant, Step.change_account),
)
#: These separate the periods.
EVENTS = (Step.upgrade, Step.upgrade, Step.upgrade, Step.force, Step.force, Step.force, Step.restore, Step.restart)
