"""The commands that read keys in pages are right beyond the first page, while others write."""

import pytest

import dualmode
from dualmode import Delete, Put
from dualmode.client.core.link import finish
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.ctl.commands import make_mirror
from dualmode.ctl.invocation.global_flags import options_of
from dualmode.ctl.invocation.session import Session
from dualmode.main import main
from tests.client.paging import between_pages

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def member():
    with dualmode.Member(max_txn_ops=1000) as running:
        yield running


def test_make_mirror_copies_one_revision_and_then_the_writes_between_its_pages(member, monkeypatch):
    monkeypatch.setattr(make_mirror, "_PAGE_KEYS", 2)

    def next_puts():
        return [(one.request_put.key, one.request_put.value) for one in finish(anext(changes))]

    with member.client() as etcd:
        etcd.transact(then=[Put(f"from/{name}", "old") for name in "abc"])
        between_pages(monkeypatch, lambda: etcd.transact(then=[Put("from/a", "new"), Put("from/c", "new")]))
        link = BlockingLink()
        changes = make_mirror._changes(Session(options_of({}, {})).cluster(link, member.url), b"from/", b"to/", 0)
        try:
            assert next_puts() + next_puts() == [(b"to/a", b"old"), (b"to/b", b"old"), (b"to/c", b"old")]
            etcd.put("from/d", "last")
            assert next_puts() == [(b"to/a", b"new"), (b"to/c", b"new")]
        finally:
            finish(link.close())


def test_undo_brings_back_more_keys_than_a_page_or_a_transaction_holds(member):
    names = [f"undo/{number:03}" for number in range(250)]
    with member.client() as etcd:
        revision = etcd.transact(then=[Put(name, name) for name in names]).revision
        etcd.transact(then=[*map(Delete, names[::2]), *(Put(name, "mistake") for name in names[1::2])])
        assert (
            main(["ctl", f"--endpoints={member.url}", "undo", "--prefix", "undo/", f"--to={revision}", "--apply"], {})
            == 0
        )
        assert [kv.text for kv in etcd.scan("undo/")] == names
