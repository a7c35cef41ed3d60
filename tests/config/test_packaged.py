"""The defaults of an image or a unit rank below everything that the user sets, and never hide existing data."""

from pathlib import Path

import pytest

from dualmode.config.load import load
from dualmode.errors import ConfigError, StartError
from dualmode.start import choose
from tests.harness.data_directories import add_data

PACKAGED = {
    "DUALMODE_DEFAULT_DATA_DIR": "data/member",
    "DUALMODE_DEFAULT_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
    "DUALMODE_DEFAULT_ADVERTISE_CLIENT_URLS": "http://127.0.0.1:2379",
}
SOURCES = ("flag", "ETCD_", "DUALMODE_", "file")


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def start(source="flag", command="member", **options):
    """Return the choice for `options`, all given through `source`."""
    flags = {name.replace("_", "-"): value for name, value in options.items()}
    if source == "flag":
        return choose(load(command, [f"--{name}={value}" for name, value in flags.items()], PACKAGED))
    if source == "file":
        Path("member.yml").write_text("".join(f"{name}: {value}\n" for name, value in flags.items()))
        return choose(load(command, [], PACKAGED | {"DUALMODE_DEFAULT_CONFIG_FILE": "member.yml"}))
    return choose(load(command, [], PACKAGED | {source + name.upper(): value for name, value in options.items()}))


def client_urls(choice):
    return [*map(str, choice.settings.serving.client_urls + choice.settings.cluster.advertise_client_urls)]


@pytest.mark.parametrize("command", ["member", ""])
def test_the_defaults_apply_beside_other_flags(command):
    choice = start(command=command, name="m1")
    assert (choice.settings.data_dir, choice.notices) == (Path("data/member"), [])
    assert client_urls(choice) == ["http://0.0.0.0:2379", "http://127.0.0.1:2379"]


@pytest.mark.parametrize("source", SOURCES)
def test_every_source_overrides_the_defaults(source):
    choice = start(source, data_dir="own", listen_client_urls="http://127.0.0.1:1", advertise_client_urls="http://a:1")
    assert (choice.settings.data_dir, choice.notices) == (Path("own"), [])
    assert client_urls(choice) == ["http://127.0.0.1:1", "http://a:1"]


@pytest.mark.parametrize("source", SOURCES)
def test_a_certificate_is_never_served_without_tls_by_default(source):
    choice = start(source, cert_file="a.pem", key_file="a-key.pem")
    assert client_urls(choice) == ["https://0.0.0.0:2379", "https://127.0.0.1:2379"]
    with pytest.raises(ConfigError, match="--cert-file"):
        start(source, client_cert_auth="true")


@pytest.mark.parametrize(("command", "flags"), [("proxy", []), ("grpc-proxy", []), ("", ["--proxy=on"])])
def test_a_proxy_ignores_the_defaults(command, flags):
    assert choose(load(command, flags, PACKAGED)) == choose(load(command, flags, {}))


@pytest.mark.parametrize("source", SOURCES[1:])
@pytest.mark.parametrize("directory", ["missing", "data", "etcd"])
def test_a_member_keeps_the_data_that_it_stored_while_its_setting_was_hidden(source, directory):
    add_data("data/member")
    Path("etcd/member/snap").mkdir(parents=True)
    Path("etcd/member/snap/db").write_text("the store from before the migration")
    choice = start(source, data_dir=directory)
    assert choice.settings.data_dir == Path("data/member")
    [notice] = choice.notices
    assert "this member's data is in data/member" in notice


def test_data_in_both_directories_needs_a_flag():
    add_data("data/member")
    add_data("own")
    with pytest.raises(StartError, match=r"both own .* and data/member"):
        start("ETCD_", data_dir="own")
    assert start(data_dir="own").settings.data_dir == Path("own")
    assert start("ETCD_", data_dir=str(Path("data/member").absolute())).notices == []


def test_an_existing_directory_of_the_members_name_stays_in_use():
    add_data("m1.etcd")
    assert start(name="m1").settings.data_dir == Path("m1.etcd")


def test_each_hidden_setting_is_named_without_its_value():
    Path("member.yml").write_text("name: from-file\nmax-wals: 3\nauto-compaction-retention: 1h\n")
    variables = {"ETCD_NAME": "from-variable", "DUALMODE_MAX_WALS": "4", "ETCD_CONFIG_FILE": "member.yml"}
    notices = choose(load("member", ["--name=flag", "--auto-compaction-retention=1h"], variables)).notices
    assert notices == [
        "--name overrides member.yml line 1, name",
        "DUALMODE_MAX_WALS overrides member.yml line 2, max-wals",
        "--name overrides ETCD_NAME",
    ]


def test_a_relative_data_dir_is_not_created_in_the_root_directory(tmp_path, monkeypatch):
    """There it would be lost with the container. A path that leads into a mounted volume is used."""
    monkeypatch.chdir("/")
    mounted = (tmp_path / "own").relative_to("/")
    for given, used in (("not-mounted.etcd", tmp_path), (mounted, mounted)):
        choice = choose(load("", [], {"DUALMODE_DEFAULT_DATA_DIR": str(tmp_path), "ETCD_DATA_DIR": str(given)}))
        assert (choice.settings.data_dir, len(choice.notices)) == (used, given != used)


def test_no_empty_member_is_created_inside_another_members_data():
    add_data("data")
    with pytest.raises(StartError, match="--data-dir data"):
        start()


def test_a_default_advertised_url_beside_other_listeners_is_reported():
    [notice] = start(listen_client_urls="http://0.0.0.0:4001").notices
    assert "--advertise-client-urls" in notice
