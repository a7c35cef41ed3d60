"""A snapshot that is reported as saved has every acknowledged write, unless no member has a quorum."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

import dualmode
from dualmode.api import etcdserverpb as pb
from dualmode.backups.errors import CutOffError
from dualmode.backups.format.names import SourceHealth
from dualmode.backups.planning.relations import Origin
from dualmode.backups.recording.currency import Currency, CurrencyCheck
from dualmode.backups.recording.source import Source
from dualmode.client.status import NO_RESPONSE, CallError
from dualmode.errors import Code, StartError
from dualmode.main import main


def check_of(*states, scheme="https", learners=(), first_urls=()):
    """Return the check of the first of several scripted members, and the URLs that it calls."""
    urls = ["https://m1", *(f"{scheme}://m{number}" for number in range(2, len(states) + 1))]
    members = [pb.Member(ID=n, clientURLs=[*first_urls, url], isLearner=n in learners) for n, url in enumerate(urls, 1)]
    called = []

    def cluster(link, url):
        if url not in urls:
            raise StartError(f"cannot use {url}")

        async def call(path, request, response_class, repeatable):
            state = states[urls.index(url)]
            if state == "recovering":
                state = "current" if path.endswith("Range") and url in called else "cut off"
            called.append(url)
            if state in ("stopped", "silent") or (state == "cut off" and path.endswith("Range")):
                raise CallError(Code.UNAVAILABLE, "Connection refused", is_refused=state == "stopped")
            if state == "corrupt":
                raise CallError(Code.DATA_LOSS, "etcdserver: corrupt cluster")
            header = pb.ResponseHeader(cluster_id=8 if state == "foreign" else 7, member_id=urls.index(url) + 1)
            return SimpleNamespace(header=header, members=members)

        return SimpleNamespace(call=call)

    check = CurrencyCheck(cluster, urls[0])
    check.wait()
    return check, called


@pytest.mark.parametrize(
    ("others", "is_ruled_out"),
    [
        ((), True),
        (("stopped", "stopped"), True),
        (("stopped", "silent"), True),
        (("cut off", "silent"), True),
        (("silent", "silent"), False),
        (("foreign", "foreign"), False),
        (("cut off", "silent", "silent", "silent"), False),
    ],
)
def test_only_members_that_respond_or_refuse_are_known_to_have_no_quorum(others, is_ruled_out):
    assert check_of("cut off", *others)[0].ask_others() is (Currency.NO_QUORUM if is_ruled_out else Currency.UNKNOWN)


def test_a_corrupt_cluster_can_be_saved():
    assert check_of("corrupt", "corrupt", "corrupt")[0].wait() is None


def test_learners_cannot_form_a_quorum():
    assert check_of("cut off", "silent", "silent", "silent", learners=(3, 4))[0].ask_others() is Currency.NO_QUORUM


def test_a_member_that_lists_no_members_rules_out_nothing():
    assert check_of("silent", "stopped", "stopped")[0].ask_others() is Currency.UNKNOWN


def test_the_error_names_the_member_with_a_quorum():
    with pytest.raises(CutOffError, match=r"https://m1 is cut off.*--endpoints https://m3$"):
        check_of("cut off", "silent", "current")[0].ask_others()


@pytest.mark.parametrize("first_url", ["http://without-tls", "https://unusable"])
def test_the_next_url_of_a_member_is_tried_if_the_first_cannot_be_used(first_url):
    with pytest.raises(CutOffError, match=r"--endpoints https://m2$"):
        check_of("cut off", "current", "silent", first_urls=[first_url])[0].ask_others()


def test_a_member_whose_election_has_ended_is_not_refused():
    check, _ = check_of("recovering", "current", "current")
    assert check.ask_others() is Currency.CONFIRMED


def test_credentials_for_tls_are_not_sent_to_a_listed_url_without_it():
    check, called = check_of("cut off", "current", "current", scheme="http")
    assert check.ask_others() is Currency.UNKNOWN
    assert set(called) == {"https://m1"}


@pytest.mark.slow
def test_a_cut_off_member_supplies_a_snapshot_only_once_no_member_has_a_quorum(tmp_path, capsys):
    file, backups = tmp_path / "snapshot.db", tmp_path / "backups"
    with dualmode.Cluster(3) as cluster:
        leader, (cut, other) = cluster.leader, cluster.followers

        def run(*words, timeout="3s"):
            status = main([*map(str, words), f"--endpoints={cut.url}", f"--command-timeout={timeout}"], {})
            return status, capsys.readouterr().err

        save, take = ("ctl", "snapshot", "save", file), ("backup", "take", backups)
        assert run(*save, timeout="60s")[0] == 0
        file.unlink()
        cluster.isolate(cut)
        with leader.client() as etcd:
            etcd.put("order", "paid")
        for command in (save, take):
            status, error = run(*command)
            assert status != 0
            assert error.split("use --endpoints ")[1].strip() in (leader.url, other.url)
        assert not file.exists()
        assert not list(backups.glob("*.db"))

        leader.kill()
        other.kill()
        status, error = run(*save)
        assert (status, file.exists()) == (0, True)
        assert "no member has a quorum" in error
        assert "the backup was taken, but" in run(*take)[1]
        assert list(backups.glob("*.db"))


@pytest.mark.slow
def test_a_snapshot_that_may_be_out_of_date_is_saved_but_fails(member, tmp_path, monkeypatch, capsys):
    def fail(*_):
        raise CallError(Code.DEADLINE_EXCEEDED, NO_RESPONSE)

    monkeypatch.setattr(CurrencyCheck, "_call", fail)
    assert main(["ctl", "snapshot", "save", str(tmp_path / "s.db"), f"--endpoints={member.url}"], {}) == 5
    assert "was saved, but may lack acknowledged writes" in capsys.readouterr().err
    assert main(["ctl", "snapshot", "status", str(tmp_path / "s.db")], {}) == 0


@pytest.mark.slow
def test_the_member_that_supplies_a_snapshot_confirms_that_it_is_current(tmp_path, monkeypatch):
    file, backups = tmp_path / "snapshot.db", tmp_path / "backups"
    with dualmode.Cluster(3) as cluster:
        leader, cut = cluster.leader, cluster.followers[0]
        cluster.isolate(cut)
        with leader.client() as etcd:
            etcd.put("order", "acknowledged")
        with dualmode.Client(cut.url, timeout=1) as etcd, pytest.raises(dualmode.EtcdError):
            etcd.snapshot(file)

        # Behind a load balancer, the earlier checks can reach other members than the download does.
        monkeypatch.setattr(CurrencyCheck, "wait", lambda check: None)
        monkeypatch.setattr(Source, "examine", lambda *_, **__: Origin(1, SourceHealth.SOUND))
        for words in (("ctl", "snapshot", "save", str(file)), ("backup", "take", str(backups))):
            assert main([*words, f"--endpoints={cut.url}", "--command-timeout=1s"], {}) != 0
        assert not list(tmp_path.rglob("*.db"))

        with dualmode.Client(cut.url, leader.url, timeout=60) as etcd:
            etcd.snapshot(file)
    assert b"acknowledged" in file.read_bytes()
