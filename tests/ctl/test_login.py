"""A failed login gives etcdctl's exit code for a connection failure, in every command."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import dualmode
from dualmode.ctl.program import main


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with dualmode.Member() as member:
        for words in ("user add root:secret", "user add anna --no-password", "auth enable"):
            assert main([*words.split(), f"--endpoints={member.url}"], lambda: None, "dualmode ctl") == 0
        yield member.url


@pytest.mark.parametrize(
    "words",
    ["get a", "member list", "endpoint status", "endpoint hashkv", "defrag", "watch a", "lock a", "lease keep-alive 1"],
)
def test_a_wrong_password_exits_with_status_2(url: str, words: str, capfd: pytest.CaptureFixture[str]) -> None:
    assert main([*words.split(), f"--endpoints={url}", "--user=root:wrong"], lambda: None, "dualmode ctl") == 2
    assert "etcdserver: authentication failed, invalid user ID or password" in capfd.readouterr().err


def test_a_password_for_a_passwordless_user_exits_with_status_2(url: str, capfd: pytest.CaptureFixture[str]) -> None:
    assert main(["get", "a", f"--endpoints={url}", "--user=anna:any"], lambda: None, "dualmode ctl") == 2
    assert "password was given for no password user" in capfd.readouterr().err


def test_an_error_after_a_successful_login_exits_with_status_1(url: str) -> None:
    words = ["user", "get", "nobody", f"--endpoints={url}", "--user=root:secret"]
    assert main(words, lambda: None, "dualmode ctl") == 1
