"""A mistake on the command line does not put a secret into a log."""

import shlex

import pytest

from dualmode.main import main

SECRET = "HUNTER2"
KEY = f"'-----BEGIN EC PRIVATE KEY-----\n{SECRET}\n-----END EC PRIVATE KEY-----'"
IDENTITY = f"AGE-SECRET-KEY-1{SECRET}"
NOWHERE = "--endpoints unix://missing.sock"


@pytest.fixture(autouse=True)
def _directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        (f"config proxy --proxy-user root {SECRET}", "after the value of --proxy-user"),
        (f"config --discovery-password two more {SECRET}", "after the value of --discovery-password"),
        (f"config --discovery-password two -{SECRET}", "after the value of --discovery-password"),
        (f"config --user root {SECRET}", "not defined: --user"),
        (f"config '--discovery-password {SECRET}'", "not defined: --discovery-password"),
        (f"config ---discovery-password={SECRET}", "bad flag syntax"),
        (f"config \u2014discovery-password={SECRET}", "typographic dash"),
        (f"config \u2014discovery-password {SECRET}", "typographic dash"),
        (f"config ETCD_ROOT_PASSWORD={SECRET}", "ETCD_ROOT_PASSWORD="),
        (f"config -- AWS_SECRET_ACCESS_KEY={SECRET}", "AWS_SECRET_ACCESS_KEY="),
        (f"config --max-wals --discovery-password={SECRET}", "--max-wals"),
        (f"config proxy --endpoints https://root:{SECRET}@127.0.0.1:2379", "127.0.0.1:2379"),
        (f"config proxy --endpoints https://root:{SECRET},more@127.0.0.1:2379", "127.0.0.1:2379"),
        (f"config --restore-identity {IDENTITY}", "path of a file"),
        (f"config --key-file {KEY}", "path of a file"),
        (f"config --config-file {KEY}", "path of a file"),
        (f"ctl --user root {SECRET} get key", "after the value of --user"),
        (f"ctl get key -password={SECRET}", "unknown shorthand flag: 'p'"),
        (f"ctl get key -uroot:{SECRET}", "unknown shorthand flag: 'u'"),
        (f"ctl put password -{SECRET}", "unknown shorthand flag"),
        (f"ctl get key '--user root:{SECRET}'", "unknown flag: --user"),
        (f"ctl get key ---password={SECRET}", "bad flag syntax"),
        (f"ctl \u2014user=root:{SECRET} get key", "unknown command"),
        (f"ctl -user root:{SECRET} get key", "unknown command"),
        (f"ctl get key --limit --password={SECRET}", "--limit"),
        (f"ctl get key --auth-jwt-token '\"{SECRET}'", "--auth-jwt-token"),
        (f"ctl get key --endpoints root:{SECRET}/more@127.0.0.1:2379", "127.0.0.1:2379"),
        (f"ctl get key {NOWHERE} --key {KEY}", "path of a file"),
        (f"ctl user add {NOWHERE} root:{SECRET}\udcff", "UTF-8"),
        (f"backup check . --identity {IDENTITY}", "path of a file"),
    ],
)
def test_an_error_names_the_cause_but_not_the_secret(line, cause, capfd):
    assert main(shlex.split(line), {}) != 0
    output = "".join(capfd.readouterr())
    assert cause in output
    assert SECRET not in output


@pytest.mark.parametrize("name", ["ETCD_ROOT_PASSWORD", "DUALMODE_PROXY_USER"])
def test_a_warning_about_a_compose_list_omits_the_secret(name, capfd):
    assert main(["config"], {f"{name}: {SECRET}": ""}) == 0
    output = "".join(capfd.readouterr())
    assert f"write {name}=" in output
    assert SECRET not in output
