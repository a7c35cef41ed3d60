"""RangeStream as the API server of Kubernetes 1.37 calls it, at a member and through proxies.

The calls and the expectations follow `GetList` and the initial list of a watch in its package `storage/etcd3`.
"""

import grpc
import pytest

from tests.harness.deployment import put_all
from tests.harness.grpc_client import connect, error_of
from tests.harness.servers import start_dualmode, start_proxy

pytestmark = [pytest.mark.slow, pytest.mark.full]


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with start_dualmode(tmp_path_factory.mktemp("member"), flags=("--metrics=extensive",)) as server:
        yield server


@pytest.fixture(scope="module", params=[None, (), ("--namespace=cluster/",)], ids=["member", "proxy", "namespace"])
def client(request, member, tmp_path_factory):
    if request.param is None:
        with connect(member) as client:
            yield client
    else:
        directory = tmp_path_factory.mktemp("proxy")
        with start_proxy(directory, member.url, flags=request.param) as proxy, connect(proxy) as client:
            yield client


def read_page(client, key=b"/pods/", limit=0, revision=0):
    """Return the keys, the last chunk that the API server would look at, and the number of chunks."""
    fields = {"key": key, "range_end": b"/pods0", "limit": limit, "revision": revision}
    responses = client.stream("RangeStream", fields, keep_open=False, timeout_seconds=60)
    chunks, keys = [response.range_response for response in responses], []
    for chunk in chunks:
        assert not 0 < limit <= len(keys), "it stops at its limit, and would miss this chunk"
        assert chunk.kvs or (chunk is chunks[-1] and not chunk.more), "it refuses an empty chunk if more follows"
        keys += [kv.key for kv in chunk.kvs]
    return keys, chunks[-1], len(chunks)


@pytest.mark.parametrize(("count", "value_bytes"), [(0, 0), (5, 100), (600, 100), (600, 8000)])
@pytest.mark.parametrize("limit", [0, 256])
def test_pages_add_up_to_the_list_at_the_revision_of_the_first(client, count, value_bytes, limit):
    expected = [b"/pods/%03d" % number for number in range(count)]
    client.DeleteRange(key=b"/pods/", range_end=b"/pods0")
    put_all(client, expected, bytes(value_bytes))
    revision = client.Put(key=b"/other").header.revision
    listed, last, chunks = read_page(client, limit=limit)
    assert (last.header.revision, last.count) == (revision, count)
    assert (chunks > 1) == (value_bytes == 8000)
    while last.more:
        client.DeleteRange(key=expected[len(listed)])
        keys, last, _ = read_page(client, listed[-1] + b"\0", limit, revision)
        assert last.count == count - len(listed), "this becomes remainingItemCount"
        listed += keys
    assert listed == expected


@pytest.mark.parametrize(("offset", "cause"), [(-1, "has been compacted"), (1, "is a future revision")])
@pytest.mark.parametrize("limit", [0, 256])
def test_an_unavailable_revision_gets_the_error_that_etcd_clients_recognise(client, offset, cause, limit):
    """The API server turns these into 410 Gone and "too large resource version". UNIMPLEMENTED would end streaming."""
    revision = client.Put(key=b"/other").header.revision
    client.Compact(revision=revision)
    error = error_of(read_page, client=client, limit=limit, revision=revision + offset)
    assert error == (grpc.StatusCode.OUT_OF_RANGE, f"etcdserver: mvcc: required revision {cause}")
