"""No value of any option, from any source, ends in a traceback."""

import json
import random
from pathlib import Path

import pytest

from dualmode.config.options import OPTIONS
from dualmode.main import main

# fmt: off
ODD_VALUES = [
    "", " ", '"', "'m1", '"m1', 'm1"', '""', "\u201cm1\u201d", "\\", "\n", "a\tb", "a\0b", "\udceb", "é", "²", "\u0663",
    "\ufeff1", "x" * 5000, "-1", "0", "-0", "1e400", "nan", "inf", "0x", "1_", "1.5", "9" * 30, "9" * 5000,
    "-" + "9" * 30, "true", "null", "1s", "-1s", "1ns", "9" * 30 + "h", "9" * 400 + "s", ".s", "1d", "5%", "1e9MB",
    "9" * 400 + "GB", ",", "=", "a=", "=a", "a=b=c", "a,,b", ":", "a:b", ":1", "a:", "a:99999", "a:²", "*", "%", "{",
    "[", "{}", "[]", "http://", "http://:1", "http://[", "http://[::1", "http://[x]:1", "http://a:b@c:1", "unix://",
    "http://a..b:1", "https://" + "é" * 70 + ":1", "http://\udceb:1", "http://a\u2100:1", "a=http://[", "s3://",
    "s3://[", "file://x", "/", ".", "~nobody-has-this-name", "/dev/null", "/dev/null/x", "x/" * 3000, "192.0.2.1/33",
    "jwt", "jwt,", '{"maxsize":1e400}', '{"maxsize":"x"}', "[" * 3000,
]
# fmt: on
COMMANDS = ["member", "proxy"]


def exit_code(command, source, values):
    """Return the exit code of `dualmode config`, with `values` by option in flags, variables or a file."""
    texts = {name: value.replace("\0", "") for name, value in values.items()}  # Only a file can have that character.
    arguments, environ = [], {}
    if source == "flag":
        arguments = [f"--{name}={text}" for name, text in texts.items()]
    elif source == "variable":
        environ = {"ETCD_" + name.upper().replace("-", "_"): text for name, text in texts.items()}
    else:
        Path("odd.yml").write_text(json.dumps(values))
        arguments = ["--config-file=odd.yml"]
    try:
        return main(["config", command, *arguments], environ)
    except Exception as error:
        pytest.fail(f"{command}, {source}, {values!r:.300}: {error!r:.300}")


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("source", ["flag", "variable", "file"])
def test_a_name_with_a_lone_quote_is_refused(source):
    assert exit_code("member", source, {"name": '"m1'}) == 2


@pytest.mark.parametrize("seed", range(3))
def test_seeded_mixtures_of_odd_values_are_accepted_or_refused(seed):
    rng = random.Random(seed)
    for _ in range(60):
        values = {option.name: rng.choice(ODD_VALUES) for option in rng.sample(OPTIONS, rng.choice((1, 3, 20)))}
        assert exit_code(rng.choice(COMMANDS), rng.choice(["flag", "variable", "file"]), values) in (0, 1, 2)


@pytest.mark.full
@pytest.mark.parametrize("source", ["variable", "file"])
@pytest.mark.parametrize("command", COMMANDS)
def test_each_odd_value_of_each_option_is_accepted_or_refused(command, source):
    for option in OPTIONS:
        for value in ODD_VALUES if command in option.modes else ():
            assert exit_code(command, source, {option.name: value}) in (0, 1, 2)
