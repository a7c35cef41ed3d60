"""The flags that etcd ignores never hide a setting."""

import subprocess

import pytest

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.options import OPTIONS
from dualmode.errors import ConfigError
from tests.conf.chart import needs

OBSOLETE = [option.name for option in OPTIONS if option.is_obsolete and option.name != "config"]


@pytest.mark.parametrize("mode", Mode)
@pytest.mark.parametrize("line", ["--config member.yml", "-config member.yml", "--config=member.yml"])
def test_config_is_refused_in_favour_of_config_file(line, mode):
    with pytest.raises(ConfigError) as refusal:
        load(mode, line.split(), {}).settings(mode)
    assert "--config: this flag reads no file; use --config-file" in refusal.value.faults


def test_a_variable_that_scripts_may_use_for_the_files_path_causes_only_a_warning():
    loaded = load("member", [], {"ETCD_CONFIG": "member.yml"})
    loaded.settings(Mode.MEMBER)
    assert loaded.notices_for(Mode.MEMBER)[0].startswith("ETCD_CONFIG is ignored: use --config-file")


@pytest.mark.parametrize("name", OBSOLETE)
def test_an_obsolete_flag_needs_no_value_and_leaves_the_next_flag_in_effect(name):
    loaded = load("member", [f"--{name}", "--data-dir=wanted", f"--{name}"], {})
    assert loaded.settings(Mode.MEMBER).data_dir.name == "wanted"


@needs("etcd")
def test_etcd_takes_no_value_after_those_flags_either():
    words = [word for name in OBSOLETE for word in (f"--{name}", "--name", "m1")]
    subprocess.run(["etcd", "--version", *words], check=True, capture_output=True, timeout=60)


def test_a_harmless_value_after_an_obsolete_flag_is_accepted_with_a_warning():
    loaded = load("member", ["--retry-interval", "10"], {})
    assert loaded.errors == []
    assert loaded.notices_for(Mode.MEMBER) == ["--retry-interval is ignored: obsolete; etcd ignores it too"]
