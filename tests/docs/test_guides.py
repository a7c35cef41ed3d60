"""The examples of the pages on running dualmode work as written, and print what they show."""

import pytest

from tests.campaigns.runbooks.page import runbooks
from tests.docs.reader import open_reader
from tests.harness import curl

pytestmark = [pytest.mark.slow, pytest.mark.full]
needs_curl = pytest.mark.skipif(curl.PROGRAM is None, reason="needs the Debian package curl")


@pytest.fixture
def reader(tmp_path):
    with open_reader(tmp_path) as reader:
        yield reader


@pytest.mark.parametrize(
    "page", ["concepts", "authentication", *(pytest.param(page, marks=needs_curl) for page in ("proxy", "monitoring"))]
)
def test_a_page_that_starts_from_an_empty_member(reader, page):
    reader.run(runbooks(["tutorial"])["1. Start a member"])
    reader.follow(page)


def test_the_page_on_tls_starts_a_member_that_needs_a_certificate(reader):
    reader.follow("tls")
    reader.run("dualmode ctl $anna put hello world", "OK")
    reader.run("if dualmode ctl ${anna%%--cert*} --command-timeout 2s put hello again; then exit 1; fi")


def test_the_pages_that_start_from_the_tutorials_cluster(reader):
    reader.run(f"{runbooks(['tutorial'])['4. Start a cluster'].rstrip()} || true")
    reader.follow("operations")
    reader.follow("backup")
