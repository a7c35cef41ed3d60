"""The turns in which hosts restart, against members that are simulated."""

import json
from dataclasses import replace

import pytest

from dualmode.commands.setup.host import turns
from dualmode.commands.setup.host.manifest import Manifest
from dualmode.commands.setup.host.members import Port, Response

HOSTS = ["m1", "m2", "m3"]


class Simulation(Port):
    """Both ports of all members, and the clock."""

    def __init__(self):
        self.now, self.lease_until, self.is_full = 1000.0, 0.0, False
        self.members, self.health, self.revoked = list(HOSTS), {}, {}
        self.leader = "m3"
        self.after_grant = self.during_sleep = lambda: None

    def monotonic(self):
        return self.now

    time = monotonic

    def sleep(self, seconds):
        self.during_sleep()

    def request(self, host, path, body=None):
        health = self.health.get(host, Response(200))
        if not health.is_ok:
            return Response(200) if path == "/version" and health.status else health
        if path == "/v3/lease/grant":
            if self.is_full or self.now < self.lease_until:
                return Response(429, "database space exceeded" if self.is_full else "lease already exists")
            self.lease_until = self.now + body["TTL"]
            self.after_grant()
        elif path == "/v3/lease/revoke":
            self.lease_until = 0.0
        elif path == "/v3/maintenance/transfer-leadership":
            if host != self.leader:
                return Response(400, "not leader")
            self.leader = body["targetID"]
        elif path == "/v3/cluster/member/remove":
            self.members.remove(body["ID"])
        members = [{"ID": one, "peerURLs": [f"https://{one}:2380"]} for one in self.members]
        return Response(200, json.dumps({"members": members, "revoked_serials": self.revoked.get(host, [])}))

    def host(self, name, **fields):
        return turns.Cluster(replace(Manifest(name, HOSTS), **fields), self, self)


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(turns, "time", simulation := Simulation())
    return simulation


def test_one_host_has_the_turn_until_it_ends_it_or_the_lock_expires(world):
    m1, m2, m3 = map(world.host, HOSTS)
    assert (m1.take_turn(False), m2.take_turn(False).reason) == (None, "another host's restart")
    m2.end_turn()
    assert m2.take_turn(False)
    m1.end_turn()
    assert m2.take_turn(False) is None
    world.now += 21
    assert m3.take_turn(False) is None
    m2.end_turn()  # The lock is now m3's.
    assert m1.take_turn(False)


@pytest.mark.parametrize("change", ["m2 stops", "all stop", "time passes"])
def test_the_members_are_checked_again_under_the_lock(world, change):
    def after_grant():
        world.health = dict.fromkeys({"m2 stops": ["m2"], "all stop": HOSTS}.get(change, ()), Response(0))
        world.now += 9 * (change == "time passes")

    world.after_grant = after_grant
    assert world.host("m1").take_turn(False)
    assert (world.lease_until == 0) == (change != "all stop")


@pytest.mark.parametrize(
    ("own", "is_starting", "may_restart"),
    [(Response(503), False, True), (Response(0), True, True), (Response(0, is_refused=True), False, False)],
)
def test_a_member_restarts_without_a_quorum_only_if_it_has_seen_none_for_a_while(world, own, is_starting, may_restart):
    m1, down = world.host("m1"), {"m1": own, "m2": Response(0), "m3": Response(0)}
    for health, seconds in ((down, 9), ({"m3": Response(0)}, 2), (down, 9), (down, 2)):
        world.health = health
        assert m1.take_turn(is_starting)
        world.now += seconds
    assert (m1.take_turn(is_starting) is None) == may_restart


@pytest.mark.parametrize(("cut_off", "leader"), [(["m2"], "m3"), (["m2", "m3"], "m1")])
def test_a_leader_hands_over_before_it_is_shut_out(world, cut_off, leader):
    m1 = world.host("m1")
    m1.move_leader_from(cut_off, m1.survey())
    assert world.leader == leader


@pytest.mark.parametrize("is_lasting", [True, False])
def test_only_a_lasting_refusal_is_left_to_another_hosts_file(world, is_lasting):
    world.health["m2"] = Response(0, is_refused=True)
    world.during_sleep = lambda: world.health.update(m2=Response(0, is_refused=is_lasting))
    assert world.host("m1").take_turn(False).needs_other_file == is_lasting


def test_a_full_cluster_takes_turns_by_the_clock(world):
    world.is_full, hosts, times = True, {name: world.host(name) for name in HOSTS}, []
    for world.now in range(1000, 1200):
        times += [(world.now, name) for name, host in hosts.items() if host.take_turn(False) is None]
    assert {name for _, name in times} == set(HOSTS)
    assert all(abs(first - second) > 20 for first, one in times for second, other in times if one != other)


@pytest.mark.parametrize(
    ("is_running", "revoking", "is_removed"), [(False, [], True), (True, HOSTS[:2], False), (True, HOSTS, True)]
)
def test_a_departed_member_is_removed_once_it_cannot_return(world, is_running, revoking, is_removed):
    world.members.append("m4")
    world.health["m4"], world.revoked = Response(0, is_refused=is_running), dict.fromkeys(revoking, (7,))
    m1 = world.host("m1", removed=["m4"], revoked_serials=[7])
    assert m1.take_turn(False).needs_other_file != is_removed
    assert (world.members == HOSTS, m1.take_turn(False) is None) == (is_removed, is_removed)
