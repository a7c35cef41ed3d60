"""Large events under a memory budget."""

from dualmode.runtime.memory_budget import Account
from tests.budgets import small_budget
from tests.member.watch.fakes import WatchHarness


def watching(harness, account):
    client, stream = harness.open()
    stream.account, stream.on_memory = account, list
    harness.create(stream, key=b"a")
    client.take_responses()
    return client


def test_an_event_does_not_wait_behind_the_reads_of_its_connection():
    harness, account = WatchHarness(), Account(small_budget(100_000), "proxy:1")
    client = watching(harness, account)
    for _ in range(10):
        account.responses.claim(50_000, list)
    harness.put(b"a", bytes(30_000))
    assert len(client.take_responses()) == 1


def test_gateway_streams_that_copy_an_event_wait_for_memory():
    harness, budget = WatchHarness(), small_budget(100_000)
    for port in range(20):
        account = Account(budget, f"browser:{port}")
        client = watching(harness, account)
        client.metadata.is_gateway = True
        client.send_now = lambda message, share=account.responses: share.take(len(message))
    harness.put(b"a", bytes(30_000))
    assert budget.responses.waiting_claims == 16
