"""`member add` and `member update` validate their arguments before connecting, as etcdctl does."""

from __future__ import annotations

import pytest

from dualmode.ctl.program import main


@pytest.mark.parametrize("command", ["add m4", "update 12"])
@pytest.mark.parametrize(
    ("urls", "message"),
    [
        ("localhost:2380", "URL scheme must be http, https, unix, or unixs: localhost:2380"),
        ("http://a:1,http://b", 'URL address does not have the form "host:port": http://b'),
        ("http://a:1/x", "URL must not contain a path: http://a:1/x"),
    ],
)
def test_an_invalid_peer_url_is_reported(
    command: str, urls: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["member", *command.split(), f"--peer-urls={urls}", "--endpoints=127.0.0.1:1"]
    assert main(words, lambda: None, "dualmode ctl") == 1
    assert capsys.readouterr().err == f"Error: {message}\n"


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("m4 m5", "too many arguments"),
        ("m4 http://a:1", "too many arguments, did you mean --peer-urls=http://a:1"),
    ],
)
def test_peer_urls_without_their_flag_are_refused(words: str, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    # 128 is etcdctl's exit code for bad arguments.
    assert main(["member", "add", *words.split()], lambda: None, "dualmode ctl") == 128
    assert capsys.readouterr().err == f"Error: {message}\n"
