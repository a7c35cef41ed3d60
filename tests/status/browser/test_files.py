"""The status page, `ctl` and etcdctl read each other's files."""

from __future__ import annotations

import subprocess
from pathlib import Path
from random import Random

import pytest

import dualmode
from dualmode import Client, Put
from dualmode.main import main
from tests.harness.servers import ETCDCTL
from tests.status.browser.folders import contents, import_file, wait_for_download
from tests.status.browser.screen import Screen, needs_browser

pytestmark = [needs_browser, pytest.mark.interop]

_TEXT = 'a/ "\\\n\r\t\v\f\x7f<&ü\ufeff\u2028\uffff😀'
#: Control characters, a truncated character, an encoded surrogate and an overlong encoding.
_NOT_TEXT = (b"\0", b"\x08", b"\x0e", b"\x1f", b"\xff", b"\xc3", b"\xed\xa0\x80", b"\xc0\x80")


def random_data(rng: Random) -> bytes:
    parts = [character.encode() for character in _TEXT] + rng.choice([[], [*_NOT_TEXT]])
    return rng.randbytes(rng.randrange(9)) if rng.random() < 0.2 else b"".join(rng.choices(parts, k=rng.randrange(6)))


@pytest.mark.parametrize("seed", [1, 2])
def test_any_keys_pass_through_every_writer_and_reader(
    screen: Screen, member: dualmode.Member, client: Client, tmp_path: Path, seed: int
) -> None:
    rng, endpoints = Random(seed), f"--endpoints={member.url}"
    pairs = {key: random_data(rng) for _ in range(400) if (key := random_data(rng))}
    puts = [Put(*pair) for pair in pairs.items()]
    for start in range(0, len(puts), 100):
        client.transact(then=puts[start : start + 100])
    file = tmp_path / "keys.json"
    assert main(["ctl", endpoints, "export", f"--output={file}"], {}) == 0
    screen.open(member.url)
    screen.press("Export", "#value")
    screen.press("Export", "dialog")
    download = wait_for_download(screen)
    from_page = download.read_bytes()
    download.unlink()
    assert from_page == file.read_bytes()
    from_etcdctl = subprocess.check_output([ETCDCTL, endpoints, "get", "", "--prefix", "-w", "json"])
    for content in (from_page, from_etcdctl):
        client.delete_prefix("")
        import_file(screen, member, file, content)
        screen.wait_for_text("#notice", f"{len(pairs)} keys written.")
        assert contents(client) == pairs
        client.delete_prefix("")
        assert main(["ctl", endpoints, "import", str(file)], {}) == 0
        assert contents(client) == pairs
