"""The matching of keep-alive responses to clients."""

from __future__ import annotations

from dualmode.api import etcdserverpb as pb
from dualmode.proxy.sharing.keep_alive_service import KeepAlives


class Client:
    def __init__(self) -> None:
        self.heard: list[int] = []

    def send_now(self, message: bytes) -> None:
        self.heard.append(pb.LeaseKeepAliveResponse.FromString(message).ID)


def answer(lease: int) -> bytes:
    return pb.LeaseKeepAliveResponse(ID=lease, TTL=5).SerializeToString()


def test_responses_arrive_in_request_order() -> None:
    sent: list[bytes] = []
    keep_alives, client = KeepAlives(sent.append), Client()
    for lease in (5, 6, 5):
        keep_alives.renew(client, lease)
    assert [pb.LeaseKeepAliveRequest.FromString(it).ID for it in sent] == [5, 6, 5]
    for lease, heard in ((6, []), (5, [5, 6]), (5, [5, 6, 5])):
        keep_alives.on_response(answer(lease))
        assert (client.heard, keep_alives.owed_to(client)) == (heard, 3 - len(heard))


def test_a_request_is_not_answered_by_a_renewal_that_preceded_it() -> None:
    """The lease would expire earlier than the second client was told."""
    keep_alives, first, second = KeepAlives(lambda request: None), Client(), Client()
    keep_alives.renew(first, 5)
    keep_alives.renew(second, 5)
    keep_alives.on_response(answer(5))
    assert (first.heard, second.heard) == ([5], [])


def test_a_disconnecting_client_does_not_consume_another_clients_response() -> None:
    sent: list[bytes] = []
    keep_alives, gone, stays = KeepAlives(sent.append), Client(), Client()
    keep_alives.renew(gone, 5)
    keep_alives.renew(stays, 5)
    keep_alives.leave(gone)
    keep_alives.resend()
    assert len(sent) == 3
    keep_alives.on_response(answer(5))
    assert (gone.heard, stays.heard) == ([], [5])
