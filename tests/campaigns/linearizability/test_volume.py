"""The volume whose power can be cut."""

import os
import subprocess
from contextlib import closing

import pytest

from tests.campaigns.linearizability.volume import Volume


@pytest.mark.full
@pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="needs root and loop devices")
def test_a_volume_recovers_although_another_mount_namespace_has_inherited_it(tmp_path):
    bystander = ["unshare", "--mount", "sh", "-c", "echo started; cat"]
    with (
        closing(Volume(tmp_path / "disk")) as volume,
        subprocess.Popen(bystander, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process,
    ):
        assert process.stdout.readline() == b"started\n"
        volume.cut_power()
        (file := tmp_path / "disk" / "file").write_text("written")
        assert file.read_text() == "written"
