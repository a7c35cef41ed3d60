"""The command that a message recommends cures the problem when it is run as printed."""

from __future__ import annotations

import re
import shlex

import pytest

from dualmode.backups.planning.points import format_time
from dualmode.main import main
from tests.backups.model_cluster import Cluster
from tests.backups.scripted import flip_bit


@pytest.fixture(autouse=True)
def _name_that_needs_quotes(site):
    site.directory = site.directory.with_name("Anna's backups")


def follow(message, **placeholders):
    words = shlex.split(re.search("`dualmode ([^`]*)`", message)[1])
    assert main([str(placeholders.get(word, word)) for word in words], {}) == 0


@pytest.mark.parametrize("problem", ["damaged segment", "damaged backup", "compressed segment", "missing backup"])
def test_an_incomplete_newest_state(site, member, capsys, problem):
    chain = site.begin_chain()
    site.write("a", chain)
    site.write("b")
    if "segment" in problem:
        chain.upload()
        file = chain.files[-1]
    else:
        later = site.begin_chain()
        site.write("c", later)
        file = later.backup
    if "damaged" in problem:
        flip_bit(file)
    else:
        file.rename(f"{file}.gz" if "compressed" in problem else file.with_name("gone"))
    words = shlex.split(re.search("`dualmode (restore [^`]*)`", site.run("check", "--read-all", status=1))[1])
    words += f"--endpoints={member.url}", "--accept-other-cluster"  # The backups are of a scripted cluster.
    assert main([word.replace("POINT", "2") for word in words], {}) == 0
    assert "That state has 1 key." in capsys.readouterr().out


@pytest.mark.parametrize("problem", ["wiped", "dated ahead", "an abandoned restore"])
def test_a_history_that_must_be_accepted(site, problem):
    site.write("ab")
    site.take()
    if problem == "wiped":
        site.cluster = Cluster(2, 7, 2)
    elif problem == "dated ahead":
        site.now -= 7200
    else:
        site.prepare("--to", 2)
    site.write("x")
    name = site.take().name
    follow(site.run("check", status=1), NAME=name)
    site.run("check")
    assert site.restored().endswith("x")


def test_an_unknown_name_and_a_time_between_backups(site, capsys):
    name = site.take().name
    site.write("a")
    site.take()
    follow(site.run("accept", "other", status=1))
    assert name in capsys.readouterr().out
    follow(site.run("prepare", "--dry-run", "--to", format_time(site.now - 1)).partition("warning: ")[2])
    assert "revision 2 created a" in capsys.readouterr().out


def test_a_file_without_a_hash(site, tmp_path):
    site.write("ab")
    (file := tmp_path / "etcd db").write_bytes(site.cluster.snapshot()[:-32])
    follow(site.run("restore", "--data-dir", tmp_path / "data", source=file, status=1), FILE=tmp_path / "made")
    assert "2 keys" in site.run("prepare", "--dry-run", source=tmp_path / "made")


@pytest.mark.parametrize("result", ["dry run", "file"])
def test_the_advice_of_prepare_changes_only_the_point(site, tmp_path, result):
    own, other, file = site.directory, tmp_path / "Ben's backups", tmp_path / "made"
    site.write("a")
    site.take()
    site.directory = other
    chain = site.begin_chain()
    site.write("bc", chain)
    flip_bit(chain.files[-1])
    site.directory, before = own, set(other.iterdir())
    flags = {"dry run": ["--dry-run"], "file": ["--output", file]}[result]
    follow(site.run("prepare", "--from", other, *flags, status=1))
    assert set(other.iterdir()) == before
    assert site.restored() == "a"
    assert file.exists() == (result == "file")
