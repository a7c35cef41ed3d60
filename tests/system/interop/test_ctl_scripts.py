"""Typical operator scripts work when `etcdctl` is a link to dualmode."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

import dualmode
from dualmode.main import main
from tests.system.interop.shell import Shell

pytestmark = pytest.mark.interop


@pytest.fixture
def run(shell: Shell) -> Callable[[str], str]:
    return shell.run


def test_a_script_compacts_to_the_current_revision(member: dualmode.Member, run: Callable[[str], str]) -> None:
    """A nightly job extracts the revision from the status JSON with a pattern instead of a parser."""
    with member.client() as etcd:
        for number in range(5):
            etcd.put("counter", str(number))
        revision = etcd.status().revision
    output = run(
        """
        newest=$(etcdctl endpoint status --write-out=json | grep -oE '"revision":[0-9]+' | head -n 1 | cut -d: -f2)
        etcdctl compact "$newest"
        etcdctl defrag --command-timeout=30s
        etcdctl alarm disarm
        """
    )
    assert output.startswith(f"compacted revision {revision}\nFinished defragmenting etcd member[")


def test_a_script_deletes_leftover_keys(member: dualmode.Member, run: Callable[[str], str]) -> None:
    """Key names go through a pipe, along with the empty lines that replace their values."""
    with member.client() as etcd:
        for name in ("jobs/1/done", "jobs/2/running", "jobs/3/done"):
            etcd.put(name, "x")
        run("etcdctl get jobs/ --prefix --keys-only | grep '/done$' | xargs -n 1 etcdctl del")
        assert [kv.key.decode() for kv in etcd.get_prefix("jobs/")] == ["jobs/2/running"]


def test_a_script_replaces_a_member(run: Callable[[str], str]) -> None:
    """The shell that starts the new member reads the output of `member add`; IDs come from the first column."""
    output = run(
        """
        eval "$(etcdctl member add spare --learner --peer-urls=http://127.0.0.1:9 | grep '^ETCD_')"
        echo "$ETCD_NAME $ETCD_INITIAL_CLUSTER_STATE $ETCD_INITIAL_CLUSTER"
        gone=$(etcdctl member list | grep http://127.0.0.1:9 | cut -d, -f1)
        etcdctl member remove "$gone" >/dev/null
        etcdctl member list -w json
        """
    )
    first, listing = output.splitlines()
    assert first.startswith("spare existing ")
    assert "spare=http://127.0.0.1:9" in first
    assert len(json.loads(listing)["members"]) == 1


def test_a_backup_script_with_an_environment_file(member: dualmode.Member, run: Callable[[str], str]) -> None:
    """The script sources its variables from a file and deletes old backups by age."""
    output = run(
        f"""
        printf 'export ETCDCTL_ENDPOINTS="%s"\\n' {member.url} > etcdctl.env
        unset ETCDCTL_ENDPOINTS; source etcdctl.env
        mkdir backups; touch -d '40 days ago' backups/old.db
        file=backups/etcd-$(date +%F).db
        etcdctl endpoint health >/dev/null && etcdctl snapshot save "$file"
        etcdctl snapshot status "$file" -w json | grep -q totalKey
        find backups -name '*.db' -mtime +30 -delete; ls backups | wc -l
        """
    )
    assert output.splitlines()[-1].strip() == "1"


def test_downgrade_and_the_revision_filters_of_etcdctl_3_6_work(
    member: dualmode.Member, capsys: pytest.CaptureFixture[str]
) -> None:
    def ctl(*words: str) -> tuple[int, str]:
        code = main(["ctl", "--endpoints", member.url, *words], {})
        output = capsys.readouterr()
        return code, output.out + output.err

    assert ctl("downgrade", "validate", "3.5") == (0, "Downgrade validate success, cluster version 3.6\n")
    assert ctl("downgrade", "enable", "3.5") == (0, "Downgrade enable success, cluster version 3.6\n")
    assert ctl("downgrade", "cancel")[0] == 0
    assert ctl("downgrade", "validate") == (128, "Error: TARGET_VERSION not provided\n")
    with member.client() as etcd:
        etcd.put("revisions/a", "1")
        later = etcd.put("revisions/b", "1").revision
    assert ctl("get", "revisions/", "--prefix", "--min-mod-rev", str(later)) == (0, "revisions/b\n1\n")
    assert ctl("get", "revisions/", "--prefix", f"--max-create-rev={later - 1}") == (0, "revisions/a\n1\n")


@pytest.mark.full
def test_hashkv_and_migrate_of_etcdutl_3_6_work(member: dualmode.Member, run: Callable[[str], str]) -> None:
    """A backup has the same hash as its member, and `migrate` accepts the target 3.5 but not 3.4."""
    output = run(
        """
        etcdctl put a 1 >/dev/null; etcdctl put b 2 >/dev/null; etcdctl del a >/dev/null
        etcdctl snapshot save backup.db >/dev/null
        etcdctl endpoint hashkv --print-as 3.7 | cut -d ' ' -f 2-
        etcdutl hashkv backup.db
        etcdutl --data-dir new snapshot restore backup.db
        etcdutl migrate --data-dir new --target-version 3.5
        etcdutl migrate --data-dir new --target-version 3.4 2>&1 || echo $?
        """
    )
    member_hash, backup_hash, *refused = output.splitlines()
    assert backup_hash.rpartition(", ")[0] == member_hash
    assert refused == ['Error: target version "3.4" not supported. Minimal "3.5"', "128"]
