"""A real proxy whose only member has been killed."""

import grpc
import pytest

from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import connect, error_of
from tests.harness.servers import start_dualmode, start_proxy


@pytest.mark.slow
def test_a_watch_that_requires_a_leader_ends_with_a_status_that_jetcd_resumes(tmp_path):
    request = pb.WatchRequest(create_request={"key": b"k"}).SerializeToString()
    with start_dualmode(tmp_path) as member, start_proxy(tmp_path, member.url) as proxy, connect(proxy) as client:
        watch = client.channel.stream_stream("/etcdserverpb.Watch/Watch")
        responses = watch(iter([request]), timeout=60, metadata=[("hasleader", "true")])
        next(responses)
        member.kill()
        code, message = error_of(lambda: next(responses))
    assert code is grpc.StatusCode.UNAVAILABLE
    assert message.startswith("the endpoint was lost: no endpoint is available")
