"""`dualmode link-etcd` provides etcd's commands and never hides real ones by accident."""

import subprocess

import pytest

from dualmode.ctl.etcd_links import NAMES
from dualmode.main import main


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """Return the first of two empty directories that make up the PATH."""
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("PATH", f"{tmp_path}/first:{tmp_path}/second")
    return tmp_path / "first"


def link(directory, *flags):
    return main(["link-etcd", f"--dir={directory}", *flags], {})


def names_in(directory):
    return sorted(file.name for file in directory.iterdir())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "start"),
    [
        ("etcd --version", "etcd Version: "),
        ("etcdctl version", "etcdctl version"),
        ("etcdutl version", "etcdutl version"),
    ],
)
def test_each_link_prints_the_version_of_the_etcd_program_that_it_is_named_after(directory, command, start):
    assert link(directory) == 0
    assert subprocess.check_output(command.split(), text=True).startswith(start)


def test_linking_can_be_repeated_and_undone(directory):
    """`link` runs `dualmode link-etcd`, which creates etcd, etcdctl and etcdutl, and returns its exit code."""
    assert (link(directory), link(directory), names_in(directory)) == (0, 0, list(NAMES))
    assert (link(directory, "--remove"), names_in(directory)) == (0, [])


def test_a_real_program_is_shadowed_only_on_request(directory, capsys):
    """`directory` comes first on the PATH, so links there would hide the real etcdutl in the second directory."""
    real = directory.with_name("second") / "etcdutl"
    real.touch(mode=0o755)
    assert (link(directory), names_in(directory)) == (1, [])
    assert f"{real} is on the PATH" in capsys.readouterr().err
    assert (link(directory, "--shadow"), names_in(directory)) == (0, list(NAMES))


@pytest.mark.parametrize(("flag", "code"), [("--shadow", 1), ("--remove", 0)])
def test_an_existing_file_with_the_name_of_a_link_is_never_replaced_or_removed(directory, flag, code):
    (directory / "etcdctl").write_text("real")
    assert (link(directory, flag), names_in(directory)) == (code, ["etcdctl"])
    assert (directory / "etcdctl").read_text() == "real"


@pytest.mark.parametrize(("flag", "code"), [("--shadow", 1), ("--remove", 0)])
def test_a_symlink_that_points_to_itself_is_never_replaced_or_removed(directory, flag, code):
    (directory / "etcd").symlink_to("etcd")
    assert (link(directory, flag), names_in(directory)) == (code, ["etcd"])


def test_links_go_to_the_directory_that_puts_a_private_installation_on_the_path(directory, tmp_path, monkeypatch):
    """pipx keeps the program in an environment of its own, and links to it from a directory on the PATH."""
    program = tmp_path / "private" / "dualmode"
    program.parent.mkdir()
    program.touch(mode=0o755)
    (directory / "dualmode").symlink_to(program)
    monkeypatch.setattr("sys.argv", [str(directory / "dualmode")])
    assert (main(["link-etcd"], {}), names_in(directory)) == (0, ["dualmode", *NAMES])
    assert (names_in(program.parent), link(program.parent)) == (["dualmode"], 0)
    assert main(["link-etcd", "--remove"], {}) == 0
    assert names_in(directory) == names_in(program.parent) == ["dualmode"]
