"""Slow readers that began at different times do not each keep a memtable, by the kernel's count of memory."""

import pytest

from dualmode.api import etcdserverpb as pb
from tests.edge.peers import dial
from tests.harness.costs import resident_mib
from tests.harness.grpc_client import connect
from tests.harness.servers import start_dualmode
from tests.system.memory.site import Client

pytestmark = pytest.mark.slow

LIST = pb.RangeRequest(key=b"a/", range_end=b"a0")
READS = [
    ("KV/Range", LIST),
    ("KV/RangeStream", LIST),
    ("KV/Txn", pb.TxnRequest(success=[{"request_range": LIST}])),
    ("Maintenance/Snapshot", pb.SnapshotRequest()),
]


def fill_memtable(writer):
    for number in range(18):
        writer.Put(key=b"a/%d" % number, value=bytes(1_000_000))


async def start_read(member, method, request):
    reader = Client(await dial(member.target), b"")
    return reader, await reader.start(method, request)


@pytest.mark.full
async def test_the_longest_waiting_readers_fail_instead_of_keeping_more_memtables(tmp_path):
    """Each reader would keep about 24 MiB."""
    flags = (f"--memory-limit-bytes={256 << 20}", "--unsafe-no-fsync")
    with start_dualmode(tmp_path, flags=flags) as member, connect(member) as writer:
        reads, sizes_mib = [], []
        for method, request in READS[:1] + READS + READS[:3] * 3:
            fill_memtable(writer)
            reads.append(await start_read(member, method, request))
            sizes_mib.append(resident_mib(member.process.pid))
        assert sizes_mib[-1] - sizes_mib[len(READS)] < 140
        for reader, stream_id in reads[1 : 1 + len(READS)]:
            assert "reading" in await reader.finish(stream_id)
        for reader, stream_id in reads[-2:]:
            assert await reader.finish(stream_id) == "ok"
            assert reader.received[stream_id] > 18_000_000
