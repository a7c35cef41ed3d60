"""A lease ID or a watch ID that is used again keeps nothing of its earlier use, at a member and through a proxy."""

import pytest

from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import RequestFeed, connect

pytestmark = pytest.mark.interop

REUSED_ID = 424_242
KEYS = [b"reused/%d" % number for number in range(3)]


@pytest.fixture(params=["etcd", "tested", "proxy"])
def client(request, server_pool):
    with connect(getattr(server_pool, request.param)()) as client:
        yield client
        client.DeleteRange(key=b"reused/", range_end=b"reused0")


def test_a_lease_id_gets_a_new_ttl_and_no_former_keys(client):
    feed = RequestFeed()
    renewals = client.keep_alive(feed, timeout=120)
    for key, ttl_seconds in zip(KEYS, (600, 900, 300), strict=True):
        client.LeaseGrant(ID=REUSED_ID, TTL=ttl_seconds)
        client.Put(key=key, lease=REUSED_ID)
        feed.send(pb.LeaseKeepAliveRequest(ID=REUSED_ID))
        assert ttl_seconds == next(renewals).TTL
        assert client.LeaseTimeToLive(ID=REUSED_ID, keys=True).keys == [key]
        client.LeaseRevoke(ID=REUSED_ID)
        feed.send(pb.LeaseKeepAliveRequest(ID=REUSED_ID))
        assert next(renewals).TTL == 0
        assert not client.Put(key=key, prev_kv=True).HasField("prev_kv")
    feed.close()
    assert client.Range(key=b"reused/", range_end=b"reused0").count == len(KEYS)


def test_a_watch_id_gets_only_the_events_and_options_of_its_new_request(client):
    feed = RequestFeed()
    responses = client.watch(feed, timeout=120)
    for watched, prev_kv in zip((*KEYS, KEYS[0]), (False, True, False, True), strict=True):
        feed.send(pb.WatchRequest(create_request={"watch_id": REUSED_ID, "key": watched, "prev_kv": prev_kv}))
        assert next(responses).watch_id == REUSED_ID
        for key in KEYS:
            client.Put(key=key)
        assert [(event.kv.key, event.HasField("prev_kv")) for event in next(responses).events] == [(watched, prev_kv)]
        feed.send(pb.WatchRequest(cancel_request={"watch_id": REUSED_ID}))
        assert next(responses).canceled
    feed.close()
