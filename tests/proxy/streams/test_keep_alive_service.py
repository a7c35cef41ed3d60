"""The matching of keep-alive responses to clients."""

from __future__ import annotations

from dualmode.api import etcdserverpb as pb
from dualmode.proxy.streams.keep_alive_service import KeepAlives


class Client:
    def __init__(self) -> None:
        self.lease_ids: list[int] = []

    def send_now(self, message: bytes) -> None:
        self.lease_ids.append(pb.LeaseKeepAliveResponse.FromString(message).ID)


def keep_alive_response(lease: int) -> bytes:
    return pb.LeaseKeepAliveResponse(ID=lease, TTL=5).SerializeToString()


def test_responses_arrive_in_request_order() -> None:
    """The response for lease 6 is held until the earlier one for lease 5 arrives. `owed_to` counts those pending."""
    sent: list[bytes] = []
    keep_alives, client = KeepAlives(sent.append), Client()
    for lease in (5, 6, 5):
        keep_alives.renew(client, lease)
    assert [pb.LeaseKeepAliveRequest.FromString(request).ID for request in sent] == [5, 6, 5]
    for lease, expected in ((6, []), (5, [5, 6]), (5, [5, 6, 5])):
        keep_alives.on_response(keep_alive_response(lease))
        assert (client.lease_ids, keep_alives.owed_to(client)) == (expected, 3 - len(expected))


def test_a_request_is_not_answered_by_a_renewal_that_preceded_it() -> None:
    """Two clients renew lease 5, and the response to the first renewal goes only to the first client.

    Otherwise the lease would expire earlier than the second client was told.
    """
    keep_alives, first, second = KeepAlives(lambda request: None), Client(), Client()
    keep_alives.renew(first, 5)
    keep_alives.renew(second, 5)
    keep_alives.on_response(keep_alive_response(5))
    assert (first.lease_ids, second.lease_ids) == ([5], [])


def test_a_disconnecting_client_does_not_consume_another_clients_response() -> None:
    """After a failover, `resend` repeats only the remaining client's renewal, which makes three requests in total."""
    sent: list[bytes] = []
    keep_alives, departed, remaining = KeepAlives(sent.append), Client(), Client()
    keep_alives.renew(departed, 5)
    keep_alives.renew(remaining, 5)
    keep_alives.leave(departed)
    keep_alives.resend()
    assert len(sent) == 3
    keep_alives.on_response(keep_alive_response(5))
    assert (departed.lease_ids, remaining.lease_ids) == ([], [5])
