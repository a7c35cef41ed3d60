"""The export of an only copy in which a value was damaged before the engine computed its checksum."""

from contextlib import closing

import pytest
import trio

from dualmode import datadir
from dualmode.api import etcdserverpb as pb
from dualmode.config.option import Mode
from dualmode.main import main
from dualmode.storage.backend import Backend
from dualmode.storage.failures import CORRUPTION_MARKER
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from tests.member.harness import running_member, submit
from tests.storage.bbolt.dumps import dump_store
from tests.storage.engines.writing import put_rows


async def write_and_damage(data_dir):
    datadir.claim(data_dir, Mode.MEMBER)
    async with running_member(data_dir, segment_bytes=1 << 16) as member:
        await submit(member, pb.PutRequest(key=b"intact", value=b"precious"))
        await submit(member, pb.PutRequest(key=b"victim", value=b"v"))
        backend, row = member.store.backend, rows.revision_row(member.store.revision, 0)
        put_rows(backend, {row: backend.get(row)[:-1] + b"w"})


@pytest.mark.parametrize("has_stopped_the_member", [False, True])
def test_damaged_keys_are_exported_only_on_request(tmp_path, capsys, has_stopped_the_member):
    data_dir, file, restored = tmp_path / "data", tmp_path / "snapshot.db", tmp_path / "restored"
    trio.run(write_and_damage, data_dir)
    marker = data_dir / "member/store" / CORRUPTION_MARKER
    if has_stopped_the_member:
        marker.touch()
    export = ["snapshot", "export", str(data_dir), str(file)]
    assert main([*export, "--accept-lost-writes"], {}) != 0
    assert "--accept-damaged-keys" in capsys.readouterr().err
    assert not file.exists()

    assert main([*export, "--accept-damaged-keys"], {}) == 0
    assert "some may be wrong" in capsys.readouterr().err
    assert marker.exists() == has_stopped_the_member
    assert main(["snapshot", "restore", str(file), f"--data-dir={restored}"], {}) == 0
    with closing(Backend.open(restored / "member/store")) as backend:
        assert b"precious" in dump_store(Store(backend))
