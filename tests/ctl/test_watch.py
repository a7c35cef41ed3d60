"""`watch` waits for a member regardless of the command timeout."""

from __future__ import annotations

import pytest

import dualmode
from dualmode.ctl.program import main


@pytest.mark.parametrize("timeout", ["0", "1ms"])
def test_the_command_timeout_does_not_cancel_a_watch(capfd: pytest.CaptureFixture[str], timeout: str) -> None:
    """The watch runs `false` for its first event, so that command's failure proves that the event arrived."""
    with dualmode.Member() as member, member.client() as etcd:
        etcd.put("a", "b")
        words = ["watch", "a", "--rev=1", f"--endpoints={member.url}", f"--command-timeout={timeout}", "--", "false"]
        assert main(words, lambda: None, "dualmode ctl") == 1
    assert "the command false exited with status 1" in capfd.readouterr().err
