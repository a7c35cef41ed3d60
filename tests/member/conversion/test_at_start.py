"""The version that a converted member keeps."""

from contextlib import closing

import pytest

from dualmode.api import etcdserverpb
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.member.conversion.at_start import with_kept_version
from dualmode.member.directory.kept_version import KeptVersion, write_kept_version
from dualmode.member.directory.open_member import Bootstrap, open_member
from dualmode.member.offline.importing import import_data_dir
from dualmode.raft import Entry, EntryType, HardState
from dualmode.storage.wal import WriteAheadLog
from tests.member.snapshots.etcd_dir import MEMBER, EtcdDir


@pytest.mark.slow
@pytest.mark.parametrize(("last_index", "expected"), [(10, "3.5"), (11, "3.6")])
def test_an_upgrade_that_a_killed_etcd_had_not_applied_counts(tmp_path, last_index, expected):
    etcd, member_dir = EtcdDir(tmp_path / "etcd"), tmp_path / "data" / "member"
    etcd.write(10, 10, 10)
    upgrade = etcdserverpb.Request(ID=11, Method="PUT", Path="/0/version", Val="3.6.0").SerializeToString()
    with closing(WriteAheadLog.open(etcd.wal_dir, 0, 0)[0]) as wal:
        wal.append([Entry(EntryType.NORMAL, 2, 11, upgrade)][: last_index - 10], HardState(2, MEMBER.id, last_index))
        wal.sync()
    import_data_dir(etcd.path, member_dir.parent)
    write_kept_version(member_dir, KeptVersion("3.5"))
    settings = load("", [f"--data-dir={member_dir.parent}"], {}).settings(Mode.MEMBER)
    with closing(open_member(member_dir, member_dir / "wal", Bootstrap("", {}, ""))) as opened:
        assert with_kept_version(settings, opened).highest_cluster_version == expected
