"""One exception tells a write that may have been applied from one that was not."""

import pytest

import dualmode
from tests.client.recipes.lasting import unique
from tests.client.relay import Relay

WRITES = {
    "put": lambda client, key: client.put(key, "1"),
    "put_if_missing": lambda client, key: client.put_if_missing(key, "1"),
    "delete": lambda client, key: client.delete(key),
    "transact": lambda client, key: client.transact(then=[dualmode.Get(key), dualmode.Put(key, "1")]),
    "add_role": lambda client, key: client.users.add_role(key),
}


@pytest.fixture(scope="module")
def member():
    with dualmode.Member() as member:
        yield member


@pytest.mark.parametrize("write", WRITES)
def test_a_write_whose_response_is_lost_has_an_unknown_outcome(member, write):
    key = unique("outcome")
    with Relay(member.url) as relay, dualmode.Client(relay.url) as client:
        relay.inject("reset", "response", key.encode())
        with pytest.raises(dualmode.UnknownOutcomeError) as caught:
            WRITES[write](client, key)
        assert caught.value.__notes__ == ["The write may have been applied, so repeating it could apply it twice."]


def test_a_transaction_that_only_reads_is_repeated(member):
    key = unique("outcome")
    with Relay(member.url) as relay, dualmode.Client(relay.url) as client:
        relay.inject("reset", "response", key.encode())
        assert client.transact(then=[dualmode.Get(key)]).succeeded
        assert relay.was_injected


def test_a_refused_write_has_a_known_outcome(member):
    with member.client() as client, pytest.raises(dualmode.EtcdError, match="lease not found") as caught:
        client.put("key", "1", lease=1)
    assert not isinstance(caught.value, dualmode.UnknownOutcomeError)
