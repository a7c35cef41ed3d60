"""The program in examples/go compiles against Debian's package of etcd's Go client, and works with a member."""

import os
import shutil
import subprocess

import pytest

import dualmode
from tests.campaigns.comparison.programs import BUILD, ROOT, missing_programs


def compile_example(directory):
    """Return the compiled program. Its dependencies come from GOPATH, so Go downloads nothing."""
    shutil.copytree(ROOT / "examples" / "go", directory / "src" / "example")
    go_root = max(BUILD.glob("debian/usr/lib/go-*"))
    variables = {
        "GOROOT": go_root,
        "GOPATH": f"{directory}:{BUILD}/debian/usr/share/gocode",
        "GOCACHE": BUILD / "go-cache",
        "GO111MODULE": "off",
        "GOTOOLCHAIN": "local",
        "CGO_ENABLED": "0",
    }
    program = directory / "example"
    subprocess.run([go_root / "bin/go", "build", "-o", program, "example"], env=os.environ | variables, check=True)
    return program


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.skipif(bool(missing_programs()), reason=missing_programs())
def test_each_step_of_the_go_example_succeeds(tmp_path):
    program = compile_example(tmp_path)
    with dualmode.Member() as member:
        output = subprocess.check_output([program, member.url], text=True, timeout=120)
    assert output.splitlines() == [
        "read red",
        "created the owner",
        "PUT example/colour blue",
        "registered",
        "wrote under the lock: true",
        "resigned",
        "deleted 4 keys",
    ]
