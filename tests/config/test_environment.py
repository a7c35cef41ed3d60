"""Reading of ETCD_*, DUALMODE_* and unknown environment variables."""

from __future__ import annotations

import pytest

from dualmode.config.environment import read_environment


def _strongest(environ: dict[str, str]) -> dict[str, str]:
    return {one.option.name: one.text for one in read_environment(environ).given}


def test_ours_beat_etcds() -> None:
    assert _strongest({"ETCD_NAME": "a", "DUALMODE_NAME": "b"}) == {"name": "b"}
    assert _strongest({"ETCD_NAME": "a"}) == {"name": "a"}


def test_the_later_spelling_beats_the_earlier() -> None:
    environ = {"ETCD_CORRUPT_CHECK_TIME": "2s", "ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME": "1s"}
    assert _strongest(environ) == {"corrupt-check-time": "2s"}


def test_empty_counts_as_none() -> None:
    assert _strongest({"ETCD_NAME": ""}) == {}
    assert _strongest({"ETCD_NAME": "a", "DUALMODE_NAME": ""}) == {"name": "a"}


def test_sources_are_the_variables() -> None:
    (one,) = read_environment({"ETCD_DATA_DIR": "/d"}).given
    assert (one.source.kind, str(one.source)) == ("environment", "ETCD_DATA_DIR")


def test_unknown_ones_are_noticed_and_nothing_more() -> None:
    reading = read_environment(
        {"ETCD_NAEM": "a", "ETCD_SERVICE_HOST": "h", "DUALMODE_QQQ": "", "HOME": "/", "ETCDCTL_API": "3"}
    )
    assert reading.given == []
    assert reading.errors == []
    assert reading.notices == [
        "DUALMODE_QQQ: unrecognized environment variable",
        "ETCD_NAEM: unrecognized environment variable, did you mean ETCD_NAME?",
        "ETCD_SERVICE_HOST: unrecognized environment variable",
    ]


def test_variables_that_etcd_reads_elsewhere_are_known() -> None:
    assert read_environment({"ETCD_UNSUPPORTED_ARCH": "arm64"}).notices == []


def test_quotes_around_nothing_are_nothing() -> None:
    assert _strongest({"ETCD_NAME": '""', "ETCD_DATA_DIR": "\r"}) == {}


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        (
            "/data # on its own disk",
            "ETCD_DATA_DIR: /data # on its own disk contains a comment",
        ),
        ("/data\rETCD_NAME=a", "ETCD_DATA_DIR: contains a carriage return"),
    ],
)
def test_what_files_of_variables_do_not_take_away(text: str, fault: str) -> None:
    reading = read_environment({"ETCD_DATA_DIR": text})
    assert reading.given == []
    assert reading.errors[0].startswith(fault)


def test_a_quoted_hash_is_a_hash() -> None:
    assert _strongest({"ETCD_NAME": '"node #1"', "ETCD_INITIAL_CLUSTER_TOKEN": "a#b"}) == {
        "name": '"node #1"',
        "initial-cluster-token": "a#b",
    }


def test_a_byte_order_mark_before_the_first_variable() -> None:
    assert _strongest({"\ufeffETCD_NAME": "a"}) == {"name": "a"}
