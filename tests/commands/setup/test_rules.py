"""The decisions of a host."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from dualmode.commands.setup.host import file_texts, rules
from dualmode.commands.setup.host.manifest import Manifest
from dualmode.commands.setup.host.members import Response
from dualmode.commands.setup.host.rules import Member, Survey

FILE = Manifest("m1", ["m1", "m2", "m3"], built_at=10, authorities=["old", "new"], revoked_serials=[7])
#: Ready, ready as a learner, not ready, silent, refusing, and with a revoked certificate.
STATES = {
    "+": Response(200),
    "L": Response(200),
    "-": Response(503),
    ".": Response(0),
    "x": Response(0, is_refused=True),
}
STATES["r"] = Response(200, serial=7)


def raises(error):
    return pytest.raises(ValueError, match=error) if error else nullcontext()


def survey(states):
    """Return the survey of m1, m2 and so on, which have one character of `STATES` each."""
    hosts = {f"m{number}": state for number, state in enumerate(states, 1) if state != " "}
    return Survey(
        [Member(host, "", state != "L") for host, state in hosts.items()],
        {host: STATES[state] for host, state in hosts.items()},
    )


def outcome(wait):
    return "" if wait is None else wait.reason.partition(" (")[0] + " later" * wait.needs_other_file


@pytest.mark.parametrize(
    ("applied", "trusted", "error"),
    [
        (None, [], ""),
        (FILE, ["old"], ""),
        (replace(FILE, built_at=9), ["old", "new"], ""),
        (replace(FILE, built_at=11), ["old"], "older than"),
        (None, ["new", "newer"], "older than"),
        (replace(FILE, built_at=11), ["newer"], "older than"),
        (None, ["other"], "another cluster"),
        (replace(FILE, host="m2"), ["old"], "this machine is m2"),
        (replace(FILE, host="m9", removed=["m9"]), ["old"], ""),
    ],
)
def test_only_the_newest_file_of_this_host_is_applied(applied, trusted, error):
    with raises(error):
        assert rules.check_file(FILE, applied, trusted) is None


@pytest.mark.parametrize(
    ("serials", "error"), [([], ""), ([7], ""), ([7, 10], "m2 has revoked, such as serial number a")]
)
def test_no_revocation_is_undone(serials, error):
    with raises(error):
        assert rules.check_revocations(FILE, {"m1": [], "m2": serials}) is None


@pytest.mark.parametrize(
    ("running", "is_allowed"),
    [(("0.9.0", ""), True), (("0.8.5", ""), False), (("0.11.0", "0.10.0"), True), (("0.12.0", "0.11.0"), False)],
)
def test_no_release_is_skipped(running, is_allowed):
    with raises("" if is_allowed else "one release at a time"):
        assert rules.check_release(replace(FILE, release="0.10.0", oldest_peer="0.9.0"), {"m2": running}) is None


@pytest.mark.parametrize(
    ("installed", "is_edited", "is_moved", "error"),
    [
        ({"a": 2, "b": 1}, False, False, ""),
        ({"a": 1, "cluster-forbid-empty": True, "cluster-hosts": ["m2", "M1"]}, True, False, ""),
        ({"a": 2, "b": 1}, True, False, "lose its a, b"),
        ({"cluster-hosts": "m1,m3"}, True, False, "lose its cluster-hosts"),
        ({"peer-transport-security": {"cert-file": "a"}}, True, False, ""),
        (
            {"client-transport-security": {"allowed-cn": ["a"]}},
            True,
            False,
            "lose its client-transport-security.allowed",
        ),
        ({"data-dir": "/srv"}, False, False, "without its data"),
        ({"wal-dir": "/srv"}, False, False, "without its data"),
        ({"data-dir": "/srv"}, False, True, ""),
    ],
)
def test_neither_an_edit_nor_the_data_is_lost(installed, is_edited, is_moved, error):
    with raises(error):
        assert rules.check_options(installed, {"a": 1, "cluster-hosts": "m1,m2"}, is_edited, is_moved) is None


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ("+++", []),
        ("+..", []),
        ("++r", ["m3"]),
        ("+++rr", ["m4", "m5"]),
        ("+.r", "no quorum"),
        ("+rr", "no quorum"),
        ("++.r", "no quorum"),
        ("++x", "m3 would refuse each other"),
    ],
)
def test_new_certificates_never_cost_the_quorum(states, expected):
    seen = survey(states)
    reached = {host: one for host, one in seen.health.items() if host != "m1" and not one.is_silent}
    with raises(isinstance(expected, str) and expected):
        assert rules.hosts_cut_off(FILE, seen.voters, reached) == expected


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ("+++", ""),
        ("+++L", ""),
        ("-++", ""),
        ("--+++", ""),
        ("L+.+", "m3 to be ready"),
        (" +.+", ""),
        ("++.", "m3 to be ready"),
        ("++++-", "m5 to be ready"),
        ("-+.", "m3 to be ready"),
        ("++x", "m3 to be ready later"),
        ("++", "m3 to join later"),
        ("++L", "m3 to join later"),
    ],
)
def test_a_member_restarts_only_if_the_others_keep_the_quorum(states, expected):
    assert outcome(rules.wait_before_restart(FILE, survey(states))) == expected


@pytest.mark.parametrize(
    ("states", "removed", "expected"),
    [
        ("++++", ["m1"], ""),
        ("+x++", ["m1"], ""),
        (" +.+", ["m1"], ""),
        ("++.+", ["m1"], "m3 to be ready"),
        ("+++++", ["m1", "m2"], ""),
        ("++++.", ["m1", "m2"], "m5 to be ready"),
        ("+++", ["m1", "m2"], "the new hosts to join later"),
    ],
)
def test_a_removed_member_stops_only_if_those_that_stay_are_a_quorum(states, removed, expected):
    assert outcome(rules.wait_before_leaving(replace(FILE, removed=removed), survey(states))) == expected


@pytest.mark.parametrize(("history", "error"), [(["a"], ""), (["a", "b"], ""), (["a", "c"], "older copy")])
def test_a_file_from_an_older_copy_of_the_directory_is_refused(history, error):
    with raises(error):
        assert rules.check_history(replace(FILE, history=["a", "b"]), replace(FILE, history=history)) is None


@pytest.mark.parametrize(
    ("applied", "error"),
    [
        (None, ""),
        (FILE, ""),
        (replace(FILE, peer_port=1), "cannot change"),
        (replace(FILE, peer_port=1, removed=["m1"]), ""),
    ],
)
def test_a_members_ports_do_not_change(applied, error):
    with raises(error):
        assert rules.check_ports(FILE, applied) is None


def test_an_edit_of_the_options_is_noticed():
    text = file_texts.with_checksum("a: 1\n")
    assert [file_texts.is_edited(one) for one in (text, text + "b: 2\n", "a: 1\n")] == [False, True, True]


def test_variables_that_were_added_by_hand_are_kept_and_the_others_follow_the_file():
    first = file_texts.merged_variables("A=0\nOWN=1", "A=1\nB=1\n")
    second = file_texts.merged_variables(first + "LATER=1\n", "A=2\n")
    assert [line for line in second.splitlines() if line[0] != "#"] == ["A=2", "OWN=1", "LATER=1"]
    assert file_texts.merged_variables(second, "A=2\n") == second
