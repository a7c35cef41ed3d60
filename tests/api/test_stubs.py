"""The type stubs let mypy reject mistakes in the use of protobuf messages."""

import subprocess
import sys
from pathlib import Path

import pytest

import dualmode

PROGRAM = """\
from dualmode.api import etcdserverpb as pb
pb.PutRequest(key=b"a", lease=5).value.hex()
pb.PutRequest(kee=b"a")
pb.PutRequest(key="a")
pb.NoSuchMessage()
pb.RangeResponse().kvs[0].valeu
pb.RequestOp().HasField("request_putt")
"""


@pytest.mark.full
@pytest.mark.plain
def test_mypy_rejects_misspelled_and_mistyped_fields(tmp_path):
    command = [sys.executable, "-m", "mypy", "--config-file=", "--follow-imports=silent", f"--cache-dir={tmp_path}"]
    root = Path(dualmode.__file__).parents[1]
    checked = subprocess.run([*command, "-c", PROGRAM], cwd=root, capture_output=True, text=True, check=False)
    lines = {int(line.split(":")[1]) for line in checked.stdout.splitlines() if ": error:" in line}
    # These lines of PROGRAM each have one mistake.
    assert lines == {3, 4, 5, 6, 7}, checked.stdout
