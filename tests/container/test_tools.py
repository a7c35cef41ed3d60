"""The user of a tool in the default image, and the owner of what it creates."""

import os
import re
from pathlib import Path

import pytest

from dualmode.commands.certs.command import CERTS
from dualmode.container import tools
from dualmode.ctl.program import commands_of

USER = (999, 999)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to change owners")


@pytest.mark.parametrize(
    ("line", "paths"),
    [
        ("ctl defrag --data-dir=/etcd", ["/etcd"]),
        ("ctl --data-dir /new snap restore /a.db", ["/new", "/a.db"]),
        ("snapshot export /etcd a.db", ["/etcd", "a.db"]),
        ("backup take s3://bucket/etcd --every 1h --cert /tls/root.pem", ["/tls/root.pem"]),
        ("certs create --dir /tls --hosts m1", ["/tls"]),
        ("certs create", ["certs"]),
        ("setup build", ["deployment"]),
        ("backup restore /backups", ["/backups", "default.etcd"]),
        ("snapshot restore /a.db --name m1", ["/a.db", "m1.etcd"]),
        ("backup accept /backups 20270105T093000Z-r8.db", ["/backups"]),
        ("ctl changes key --backup /backups", ["/backups"]),
        ("ctl put /etc/key value", []),
        ("ctl export /prefix -o /keys.json", ["/keys.json"]),
        ("ctl export /prefix", []),
        ("ctl import -", []),
        ("ctl defrag --no-such-flag", []),
        ("version", []),
    ],
)
def test_only_files_count_as_paths(line, paths):
    command, *arguments = line.split()
    assert set(tools.named_paths(command, arguments, {})) == {Path(path).absolute() for path in paths}


def test_every_argument_that_names_a_file_has_a_role():
    commands = [commands_of("etcdctl"), CERTS]
    for command in commands:
        commands += command.commands.values()
        files = [word for word in command.usage.split() if re.search("FILE|DIR|LOCATION", word)]
        assert len(command.roles) == len(files), command.name


@pytest.fixture(autouse=True)
def _mounts(monkeypatch):
    """Treat every directory with the name `volume` as a mount point."""
    monkeypatch.setattr(tools, "volumes_of", lambda path: "volume" in path.parts)


def directory(path, owner, mode=0o700):
    path.mkdir()
    path.chmod(mode)
    os.chown(path, owner, owner)
    return path


def write(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(0o600)
    return path


@needs_root
@pytest.mark.parametrize(
    ("owner", "mode", "file_of_root", "named", "needs"),
    [
        (999, 0o700, "", "new/data", False),
        (999, 0o700, "lost+found/file", "", False),
        (0, 0o777, "", "", False),
        (999, 0o700, "backups/file", "", True),
        (0, 0o700, "", "new/data", True),
        (0, 0o755, "", "", True),
        (0, 0o1777, "snapshot.db", "snapshot.db", True),
        (1000, 0o700, "", "", True),
    ],
)
def test_a_tool_needs_root_only_for_files_that_the_user_cannot_use(volumes, owner, mode, file_of_root, named, needs):
    volume = directory(volumes / "volume", owner, mode)
    if file_of_root:
        write(volume / file_of_root)
    assert tools.needs_root({volume / named: "output"}, *USER) == needs


@needs_root
@pytest.mark.parametrize(
    ("owner", "mode", "new_owner"), [(999, 0o700, 999), (1000, 0o700, 1000), (0, 0o700, 0), (0, 0o777, 999)]
)
def test_new_files_go_to_the_owner_of_their_directory_even_if_the_tool_fails(volumes, owner, mode, new_owner):
    volume = directory(volumes / "volume", owner, mode)
    store = directory(volume / "store", new_owner)
    kept, replaced, elsewhere = write(store / "kept"), write(store / "CURRENT"), write(volumes / "elsewhere")
    os.chown(replaced, new_owner, new_owner)

    def run_tool():
        write(store / "temporary").replace(replaced)
        write(volume / "new/data/member/file")
        (store / "link").symlink_to(elsewhere)
        raise SystemExit(1)

    with pytest.raises(SystemExit), tools.handing_over([store, volume / "new/data"], *USER):
        run_tool()
    assert {path.lstat().st_uid for path in volume.rglob("*") if path != kept} == {new_owner}
    assert kept.stat().st_uid == elsewhere.stat().st_uid == 0


@needs_root
@pytest.mark.parametrize("named", ["mistyped/backups", "empty", "opt", "opt/file"])
@pytest.mark.parametrize(
    "line",
    [
        "backup take {target}",
        "backup take {target} --key {source}",
        "backup restore {source} --data-dir {target}",
        "snapshot export {source} {target}",
        "certs create --dir {target}",
    ],
)
def test_root_creates_nothing_that_would_be_lost_with_the_container(volumes, line, named):
    directory(volumes / "empty", 0, 0o755)
    write(directory(volumes / "opt", 0, 0o755) / "file").chmod(0o644)
    source = write(directory(volumes / "volume", 0) / "backup.db")

    def uses_root(target):
        command, *arguments = line.format(source=source, target=target).split()
        return tools.needs_root(tools.named_paths(command, arguments, {}), *USER)

    assert uses_root(volumes / "volume" / named)
    assert not uses_root(volumes / named)


@needs_root
def test_new_files_in_roots_directory_go_to_the_user_whose_group_may_write_there(volumes):
    volume = directory(volumes / "volume", 0, 0o770)
    os.chown(volume, 0, 999)
    with tools.handing_over([volume / "data"], *USER):
        file = write(volume / "data/file")
    assert file.stat().st_uid == file.parent.stat().st_uid == 999
