"""Read a cluster's replicated state through its API, and check that it works."""

from __future__ import annotations

from functools import partial
from itertools import count

from dualmode.storage.bbolt.files import open_mapped
from tests.campaigns.histories.cluster import ROOT, BrokenError, RejectedError
from tests.campaigns.histories.operations import KEYS, USERS

_EVERYTHING = {"key": b"\0", "range_end": b"\0", "serializable": True}
_VALUES = count()


def agreed_state(cluster):
    """Return the state as a flat dictionary. Raises BrokenError if the members disagree."""
    for _ in range(3):  # A call that had timed out can be applied between the reads of two members.
        cluster.settle()
        voters = cluster.voters()
        states = {node: _read(cluster, node, node in voters) for node in cluster.running}
        state = states[voters[0]]
        found = [
            f"{voters[0]} and {node} disagree: {text}"
            for node, own in states.items()
            if (text := differences(state if node in voters else {name: state.get(name) for name in own}, own))
        ]
        if unexpected := set(state["alarms"]) - cluster.raised:
            raise BrokenError(f"the cluster has raised the alarms {unexpected}")
        if not found:
            return state
    raise BrokenError(found[0])


def differences(expected, actual):
    """Describe the first entries in which two states differ, or return an empty string."""
    names = [name for name in expected | actual if expected.get(name) != actual.get(name)]
    return "; ".join(f"{name}: {expected.get(name)} != {actual.get(name)}" for name in names[:3])


def _read(cluster, node, is_voter):
    """Return what a member serves. A learner serves only keys and metrics."""

    def call(method, **fields):
        return cluster.call(node, method, **fields)

    state = {"revision": call("Range", **_EVERYTHING).header.revision}
    for revision in sorted({state["revision"] * quarter // 4 or 1 for quarter in (1, 2, 3, 4)}):
        state[f"keys at {revision}"] = _keys_at(call, revision)
    if not is_voter:
        return state | {"auth revision": node.metric("etcd_debugging_auth_revision")}
    for member in call("MemberList").members:
        role = "mislabelled" if member.ID in cluster.mislabelled else "learner" if member.isLearner else "voter"
        state[f"member {member.ID:x}"] = (member.name, role, sorted(member.peerURLs), list(member.clientURLs))
    for lease in call("LeaseLeases").leases:
        found = call("LeaseTimeToLive", ID=lease.ID, keys=True)
        state[f"lease {lease.ID}"] = (found.grantedTTL, sorted(found.keys))
    state["alarms"] = sorted((alarm.memberID, alarm.alarm) for alarm in call("Alarm").alarms)
    return state | _read_accounts(cluster, node, call)


def _keys_at(call, revision):
    try:
        kvs = call("Range", **_EVERYTHING, revision=revision).kvs
    except RejectedError as error:
        return error.args[1]
    return [(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease) for kv in kvs]


def _read_accounts(cluster, node, call):
    state = {f"user {name}": list(call("UserGet", name=name).roles) for name in call("UserList").users}
    for name in set(call("RoleList").roles) - {ROOT}:
        state[f"role {name}"] = _access(call("RoleGet", role=name).perm)
    state["authentication"] = bool(cluster.until(lambda: [cluster.token(node)], f"a login at {node}")[0])
    # etcd sends AuthStatus through the log, and 3.4 panics on that entry.
    if node.is_dualmode or all(one.release.version >= (3, 5) for one in cluster.nodes):
        state["auth revision"] = call("AuthStatus").authRevision
    else:
        with open_mapped(cluster.save_snapshot(node)) as file:
            state["auth revision"] = int.from_bytes(dict(file.bbolt.items(b"auth"))[b"authRevision"])
    for user in USERS if state["authentication"] else ():
        if f"user {user}" in state:
            outcomes = {key: cluster.outcome(node, "Range", user, key=key, serializable=True) for key in KEYS}
            state[f"readable by {user}"] = [key for key, outcome in outcomes.items() if outcome == "ok"]
    return state


def _access(permissions):
    """Return what a role may do with each range.

    Which rows of a large role are duplicated, and their order, depends on the Go that etcd was built with.
    """
    allowed = (("read",), ("write",), ("read", "write"))
    return sorted({(one.key, one.range_end, action) for one in permissions for action in allowed[one.permType]})


def align_roles(cluster):
    """If a role really differs, require dualmode's warning about it, and follow that. Return whether one did."""
    voters, has_differed = cluster.voters(), False
    for role in set(cluster.call(voters[0], "RoleList").roles) - {ROOT}:
        found = [set(_access(cluster.call(node, "RoleGet", role=role).perm)) for node in voters]
        for key, end in {one[:2] for one in set.union(*found) - set.intersection(*found)}:
            cluster.until(partial(_has_warned, cluster, role), f"a warning that the role {role} may differ")
            cluster.call(voters[0], "RoleRevokePermission", role=role, key=key, range_end=end)
            cluster.outcome(voters[0], "RoleGrantPermission", name=role, perm={"key": key, "range_end": end})
            has_differed = True
    return has_differed


def _has_warned(cluster, role):
    lines = (line for node in cluster.running for line in node.process.log_since_launch().splitlines())
    return any("on some members only" in line and f'"role":"{role}"' in line for line in lines)


def cluster_versions(cluster):
    """Return the cluster versions that the running members report, such as {"3.5"}."""
    responses = [cluster.until(node.versions, f"/version of {node}") for node in cluster.running]
    return {response["etcdcluster"].removesuffix(".0") for response in responses}


def write_through_each(cluster):
    """Disarm the alarms, write as each user through each voter, and read at all members. Return the users' outcomes."""
    voters = cluster.voters()
    for alarm in cluster.call(voters[0], "Alarm").alarms:
        cluster.call(voters[0], "Alarm", action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm)
    outcomes, acknowledged, value = {}, {}, b"%d" % next(_VALUES)
    for user in (ROOT, *USERS):
        by_node = {}
        for node in voters:
            key = f"/{user}/through/{node.name}".encode()
            by_node[str(node)] = cluster.outcome(node, "Put", user, key=key, value=value)
            if by_node[str(node)] == "ok":
                acknowledged[key] = f"a write of {user} that {node} has acknowledged"
        outcomes[f"a write by {user}"], *others = set(by_node.values())
        if others or (user == ROOT and "ok" not in by_node.values()):
            raise BrokenError(f"the writes of {user} had the outcomes {by_node}")
    cluster.settle()
    for reader in cluster.running:
        found = {kv.key for kv in cluster.call(reader, "Range", **_EVERYTHING).kvs if kv.value == value}
        for key in acknowledged.keys() - found:
            raise BrokenError(f"{reader} lacks {acknowledged[key]}")
    return outcomes


def stop_one(cluster, node):
    """Kill `node`, write through the others if they are a quorum, and start it again."""
    has_quorum = node not in cluster.voters() or cluster.has_quorum(running=-1)
    cluster.stop([node], is_killed=True)
    if has_quorum:
        write_through_each(cluster)
    cluster.start([node])
