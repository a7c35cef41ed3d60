"""Help, version output, `dualmode config`, docs/configuration.md and the sample files."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from dualmode import ETCD_VERSION, __version__
from dualmode.config.help import help_text, version_text
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.options import OPTIONS
from dualmode.config.show import WRITE_OUT, show
from dualmode.config.yaml_file import parse_file
from dualmode.errors import ConfigError
from tools.configuration_page import document

ROOT = Path(__file__).parents[2]
#: Member and proxy samples only; the alert rules are in Prometheus's format.
SAMPLES = [
    path
    for path in sorted((ROOT / "conf").glob("**/*.yml"))
    if path.name not in ("alerts.yml", "compose.yml", "prometheus.yml")
]


@pytest.mark.parametrize("mode", list(Mode))
def test_help_lists_the_options_of_the_mode(mode: Mode) -> None:
    text = help_text(mode)
    for option in OPTIONS:
        listed = bool(re.search(rf"^  --{re.escape(option.name)}( |$)", text, re.MULTILINE))
        assert listed == (mode in option.modes and not option.ignored), option.name
        if option.ignored and mode in option.modes:
            assert f"--{option.name}" in text
    assert max(map(len, text.splitlines())) <= 120


def test_help_shows_the_defaults_of_the_mode() -> None:
    assert "(default http://127.0.0.1:23790)" in help_text("proxy")
    assert "(default http://localhost:2379)" in help_text("member")


def test_help_without_a_topic_shows_an_overview() -> None:
    text = help_text("")
    for word in ("Usage:", "Examples:", "dualmode member", "dualmode proxy", "dualmode config", "Exit codes"):
        assert word in text
    assert help_text("nonsense") == text
    assert "exit code 2" in help_text("config")


def test_version_prints_the_etcd_version_first() -> None:
    lines = version_text().splitlines()
    assert lines[0] == f"etcd Version: {ETCD_VERSION}"
    assert lines[1] == f"dualmode Version: {__version__}"


def test_the_config_table_shows_each_value_with_its_source() -> None:
    loaded = load("member", ["--name=m1"], {"ETCD_SNAPSHOT_COUNT": "7"}, WRITE_OUT)
    rows = {line.split()[0]: line for line in show(loaded, Mode.MEMBER).splitlines()}
    assert rows["name"].split() == ["name", "m1", "--name"]
    assert rows["snapshot-count"].split() == ["snapshot-count", "7", "ETCD_SNAPSHOT_COUNT"]
    assert rows["pre-vote"].split() == ["pre-vote", "true", "default"]
    assert "endpoints" not in rows
    assert "help" not in rows


def test_config_as_json_hides_secrets() -> None:
    loaded = load("member", ["-w", "json", "--discovery-password=hunter2"], {}, WRITE_OUT)
    text = show(loaded, Mode.MEMBER)
    rows = {row["name"]: row for row in json.loads(text)}
    assert rows["name"] == {"name": "name", "value": "default", "source": "default"}
    assert rows["discovery-password"]["value"] == "(hidden)"
    assert "hunter2" not in text


def test_config_refuses_an_unknown_format() -> None:
    with pytest.raises(ConfigError, match='"xml" is not one of table, json'):
        load("member", ["-w", "xml"], {}, WRITE_OUT).settings(Mode.MEMBER)


def test_the_options_page_is_up_to_date() -> None:
    assert (ROOT / "docs" / "configuration.md").read_text(encoding="utf-8") == document(), (
        "run `python -m tools.configuration_page`"
    )


def test_the_generated_configuration_page_lists_every_option() -> None:
    text = document()
    assert [option.name for option in OPTIONS if f"`--{option.name}" not in text] == []


def test_each_option_in_effect_has_a_heading_and_no_choice_is_escaped_or_empty() -> None:
    text = document()
    assert [option.name for option in OPTIONS if not option.ignored and f"\n### {option.name}\n" not in text] == []
    assert "`--tls-min-version TLS1.2|TLS1.3`" in text
    assert "\\" not in text


def test_the_sample_configuration_files_exist() -> None:
    assert {"member.yml", "member-tls.yml", "proxy.yml"} <= {path.name for path in SAMPLES}


@pytest.mark.parametrize("path", SAMPLES, ids=lambda path: path.name)
def test_every_sample_file_loads_without_errors_or_notices(path: Path) -> None:
    mode = Mode.PROXY if "proxy" in path.name else Mode.MEMBER
    reading = parse_file(path.read_text(encoding="utf-8"), path.name)
    assert reading.errors == []
    assert [one.option.name for one in reading.given if mode not in one.option.modes or one.option.ignored] == []
    loaded = load(mode, [f"--config-file={path}"], {})
    loaded.settings(mode)
    assert loaded.notices_for(mode) == []
