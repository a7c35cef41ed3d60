"""Each flag of etcd 3.7.1 means the same here when it is omitted, empty, zero or repeated.

The exceptions are those of docs/differences.md and of the configuration reference.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.options import BY_NAME
from dualmode.errors import ConfigError

LINES = Path(__file__).with_name("etcd_flags.txt").read_text().splitlines()
ROWS = [[*line.split(maxsplit=3), ""][:4] for line in LINES if not line.startswith("#")]
TYPES = {name: kind for name, kind, _, _ in ROWS if kind != "ignored"}
DEFAULTS = {name: default for name, _, _, default in ROWS if name in TYPES}
MAY_BE_EMPTY = [name for name, _, empty, _ in ROWS if empty == "yes" and name in TYPES]


def settings(*flags):
    """Return the settings of a member with `flags`, or None if it refuses them."""
    needed_by_others = ["--advertise-client-urls=http://localhost:2379", "--enable-log-rotation", "--log-outputs=log"]
    try:
        return load("", [*needed_by_others, *flags], {}).settings(Mode.MEMBER)
    except ConfigError:
        return None


def test_every_flag_is_known_and_takes_a_value_unless_it_is_boolean():
    assert {name for name, *_ in ROWS} <= BY_NAME.keys()
    assert [name for name, kind in TYPES.items() if BY_NAME[name].kind.is_bool != (kind == "bool")] == []


def test_an_omitted_flag_has_etcds_default_unless_the_reference_names_that():
    omitted = settings()
    set_above = {"enable-log-rotation", "log-outputs"}
    different = {name for name in DEFAULTS.keys() - set_above if settings(f"--{name}={DEFAULTS[name]}") != omitted}
    assert different == {
        "compaction-sleep-interval",
        "corrupt-check-time",
        "cors",
        "host-whitelist",
        "log-format",
        "max-concurrent-streams",
        "snapshot-count",
    }
    assert all(BY_NAME[name].etcd_default for name in different)


def test_an_empty_flag_is_accepted_where_etcd_accepts_it():
    """etcd refuses the empty name too, but only when it starts."""
    assert {name for name in MAY_BE_EMPTY if not settings(f"--{name}=")} == {"auth-token", "name"}


@pytest.mark.parametrize(
    "flag",
    [
        *("--data-dir=", "--wal-dir=", "--listen-client-urls=", "--initial-advertise-peer-urls=", "--log-format="),
        *("--log-level=", "--metrics=", "--snapshot-count=0"),
        *("--compaction-batch-limit=0", "--watch-progress-notify-interval=0"),
    ],
)
def test_an_empty_or_zero_flag_selects_the_default(flag):
    assert settings(flag) == settings() is not None


def test_zero_means_none_where_a_release_has_accepted_that():
    core = settings("--snapshot-catchup-entries=0", "--compaction-sleep-interval=0").core
    assert (core.snapshot_catch_up_entries, core.compaction_pause_seconds) == (0, 0)


def test_zero_is_accepted_where_etcd_accepts_it():
    refused = {name for name, kind in TYPES.items() if kind in ("int", "duration") and not settings(f"--{name}=0")}
    refused_by_etcd = {"election-timeout", "heartbeat-interval"}
    assert refused == {"max-request-bytes", "max-txn-ops", *refused_by_etcd}


def test_the_last_value_of_a_repeated_list_wins():
    for name in (name for name, kind in TYPES.items() if kind in ("list", "urls")):
        values = load("", [f"--{name}=http://a:1", f"--{name}=http://b:1"], {}).values
        assert values.show(BY_NAME[name]) == "http://b:1", name


@pytest.mark.parametrize(
    ("second", "result"),
    [
        ("CompactHashCheck=false", "LeaseCheckpoint=true,CompactHashCheck=false"),
        ("LeaseCheckpoint=false", "LeaseCheckpoint=false"),
        ("", "LeaseCheckpoint=true"),
    ],
)
def test_repeated_feature_gates_add_up(second, result):
    repeated = settings("--feature-gates=LeaseCheckpoint=true", f"--feature-gates={second}")
    assert repeated == settings(f"--feature-gates={result}") is not None


def test_an_unmatched_quote_in_a_repeated_list_is_refused():
    assert not settings('--feature-gates="LeaseCheckpoint=true', "--feature-gates=")


@pytest.mark.parametrize(
    ("arguments", "flags"),
    [
        ("--help", {*TYPES, "experimental-watch-progress-notify-interval"}),
        ("--name=a -h", TYPES),
        ("grpc-proxy --help", {"endpoints", "listen-addr"}),
        ("gateway start -h", {"endpoints", "listen-addr"}),
    ],
)
def test_a_line_of_the_help_begins_with_each_flag(tmp_path, arguments, flags):
    """controller-runtime's envtest, for example, passes only the flags that it finds in this way."""
    (tmp_path / "etcd").symlink_to(Path(sys.executable).with_name("dualmode"))
    text = subprocess.check_output([tmp_path / "etcd", *arguments.split()], text=True, timeout=60)
    assert set(flags) - set(re.findall(r"^  --([\w-]+)", text, re.MULTILINE)) == set()
