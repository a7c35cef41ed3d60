"""The commands of the pages on keys, watches, leases and JSON work as written."""

import pytest

from tests.docs.reader import open_reader
from tests.harness import curl


@pytest.mark.slow
@pytest.mark.skipif(curl.PROGRAM is None, reason="needs the Debian package curl")
def test_the_commands_print_what_the_pages_show(tmp_path):
    with open_reader(tmp_path) as reader:
        reader.run("dualmode member >member.log 2>&1 &\nuntil dualmode ctl endpoint health; do sleep 1; done")
        reader.follow("keys")
        reader.run('dualmode ctl del "" --prefix')
        reader.follow("json")
