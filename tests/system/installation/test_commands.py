"""The manual's install commands work as written in a fresh clone, and their result works outside it."""

import os
import re
import subprocess
import sys

import pytest

from tests.harness.processes import free_port, is_http_ok, is_listening
from tests.system.installation.make_targets import ROOT, TIMEOUT_SECONDS, making
from tests.system.installation.users import USE_BOTH_MODES, make_clone, new_users_environment

#: A program that uses what each command has installed. Commands in one group run in the same environment.
GROUPS = {
    "checkout": {
        "pip install .": USE_BOTH_MODES,
        "pip install '.[backup]'": "import pyrage",
        "pip install '.[object-storage]'": "import obstore",
    },
    "git": {
        "pip install git+REPOSITORY_URL": USE_BOTH_MODES,
        "pip install 'dualmode[backup] @ git+REPOSITORY_URL'": "import pyrage",
    },
    "client": {"pip install ./packages/client": "import dualmode; dualmode.Client('127.0.0.1:1').close()"},
}
#: The commands that `make image` and `make release` run instead.
TESTED_ELSEWHERE = {"DUALMODE_COMPILED=1 pip install .", "pip install dist/PACKAGE"}


def test_each_install_command_of_the_manual_has_a_test():
    text = "\n".join(page.read_text() for page in (ROOT / "README.md", *(ROOT / "docs").glob("*.md")))
    commands = set(re.findall(r"(?:^    |`)((?:\w+=\w+ )?pip install (?:'.*?'|[^\s`]+))", text, re.MULTILINE))
    assert commands == {command for group in GROUPS.values() for command in group} | TESTED_ELSEWHERE


@pytest.fixture
def clone(tmp_path):
    return make_clone(tmp_path / "clone")


@pytest.mark.full
@pytest.mark.plain
@pytest.mark.parametrize("group", GROUPS)
def test_pip_installs_a_working_package(group, clone, tmp_path):
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    variables = new_users_environment() | {"PATH": f"{tmp_path}/venv/bin:{os.environ['PATH']}"}
    options = {"env": variables, "check": True, "timeout": TIMEOUT_SECONDS}
    for command, program in GROUPS[group].items():
        subprocess.run(command.replace("REPOSITORY_URL", f"file://localhost{clone}"), shell=True, cwd=clone, **options)
        away = clone.rename(tmp_path / "away")
        subprocess.run(["python", "-c", program, str(free_port())], cwd=tmp_path, **options)
        away.rename(clone)


def fake_pythons(directory, **targets):
    """Return an environment whose PATH starts with each name of Python, failing unless `targets` has a program."""
    directory.mkdir()
    for name in ("python3", *(f"python3.{minor}" for minor in range(11, 16))):
        (directory / name).write_text(f'#!/bin/sh\nexec {targets.get(name, "false")} "$@"\n')
        (directory / name).chmod(0o755)
    return new_users_environment() | {"PATH": f"{directory}:{os.environ['PATH']}", "PYTHON": ""}


@pytest.mark.full
@pytest.mark.plain
def test_make_finds_a_supported_python_and_runs_a_member_a_proxy_and_a_cluster(clone, tmp_path):
    options = {"cwd": clone, "env": fake_pythons(tmp_path / "bin", **{"python3.12": sys.executable})}
    member, peer, proxy, *ports = (free_port() for _ in range(9))
    url = f"http://127.0.0.1:{member}"
    member_flags = (
        f"--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls=http://127.0.0.1:{peer}"
    )
    proxy_flags = f"--endpoints={url} --listen-addr=127.0.0.1:{proxy}"
    with (
        making("member", member_flags, lambda: is_http_ok("127.0.0.1", member, "/health"), **options),
        making("proxy", proxy_flags, lambda: is_http_ok("127.0.0.1", proxy, "/health"), **options),
    ):
        assert (clone / "default.etcd").is_dir()
    cluster_flags = "--client-ports {} {} {} --peer-ports {} {} {}".format(*ports)
    with making("cluster", cluster_flags, lambda: all(map(is_listening, ports)), **options):
        assert (clone / "cluster.etcd").is_dir()


@pytest.mark.full
@pytest.mark.plain
def test_repeating_make_completes_a_failed_or_interrupted_set_up(clone):
    def make(**variables):
        command = ["make", "member", "ARGS=--version", f"PYTHON={sys.executable}"]
        return subprocess.run(command, cwd=clone, env=new_users_environment() | variables).returncode

    # Debian's Python leaves this without python3-venv.
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", clone / ".venv"], check=True)
    assert make(PIP_NO_INDEX="1") != 0
    assert make() == 0

    # pip was interrupted while it unpacked a package.
    [metadata] = clone.glob(".venv/lib/*/site-packages/trio-*.dist-info")
    for file in (metadata / "INSTALLER", metadata.parent / "trio" / "_sync.py", clone / ".venv" / ".ready-run"):
        file.unlink()
    assert make() == 0
    subprocess.run([clone / ".venv" / "bin" / "python", "-c", "import trio"], check=True)


@pytest.mark.parametrize("has_python", [True, False])
def test_make_repeats_a_finished_set_up_only_if_its_python_is_gone(has_python, tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "python").symlink_to(sys.executable if has_python else tmp_path / "uninstalled")
    (tmp_path / ".ready-run").touch()
    command = ["make", "--dry-run", "member", f"VENV={tmp_path}", f"PYTHON={sys.executable}"]
    planned = subprocess.check_output(command, cwd=ROOT, env=new_users_environment(), text=True)
    assert ("-m venv" in planned) != has_python


@pytest.mark.slow
@pytest.mark.parametrize(
    ("minors", "chosen"),
    [
        ({"python3": 15, "python3.12": 12}, "python3.12"),
        ({"python3": 12, "python3.14": 14}, "python3"),
        ({"python3": 15}, "python3"),
        ({"python3": 10, "python3.15": 15}, "python3.15"),
    ],
)
def test_make_prefers_a_python_with_rocksdb_and_otherwise_downloads_none(minors, chosen, tmp_path):
    program = "{} -S -c 'import sys; sys.version_info = 3, {}; exec(sys.argv[2])'"
    variables = fake_pythons(
        tmp_path / "bin", **{name: program.format(sys.executable, minors[name]) for name in minors}
    )
    command = ["make", "--dry-run", "member", f"VENV={tmp_path}/venv"]
    planned = subprocess.check_output(command, cwd=ROOT, env=variables, text=True)
    assert re.findall(r"^(\S+) -m venv (\S+)", planned, re.MULTILINE) == [(chosen, f"{tmp_path}/venv")]
