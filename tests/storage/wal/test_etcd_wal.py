"""dualmode reads etcd's log and rewrites it byte for byte, and etcd reads the result."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path

import pytest
from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb, raftpb
from dualmode.storage.raft_entries import encode_entry
from dualmode.storage.wal import LogEntry, WriteAheadLog
from dualmode.storage.wal import records as wal_records
from dualmode.storage.wal.files import list_segments
from dualmode.storage.wal.records import Encoder
from dualmode.storage.wal.scan import chained_crc, scan
from tests.harness.servers import ETCDCTL, Server, start_etcd

pytestmark = pytest.mark.interop

WRITES = 30


def etcdctl(server: Server, *arguments: str) -> str:
    command = [str(ETCDCTL), f"--endpoints={server.url}", *arguments]
    finished = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    return finished.stdout


def reencode(segment: bytes) -> bytes:
    """Re-encode the same records with dualmode's encoder."""
    encoder = Encoder()
    frames = []
    for record in scan(segment):
        if record.type == wal_records.CRC:
            encoder.crc = record.crc
        frames.append(encoder.record(record.type, record.data))
    return b"".join(frames)


@pytest.mark.slow
def test_a_log_written_by_etcd_is_read_and_rewritten(tmp_path: Path) -> None:
    with start_etcd(tmp_path, flags=("--snapshot-count=10",)) as server:
        for number in range(WRITES):
            etcdctl(server, "put", f"key{number % 7}", f"value {number}")
    (wal_directory,) = tmp_path.rglob("wal")

    contents = [path.read_bytes() for _, _, path in list_segments(wal_directory)]
    crc = None
    for content in contents:
        for record in scan(content):
            crc = chained_crc(record, crc)
        reencoded = reencode(content)
        assert content[: len(reencoded)] == reencoded
        assert not any(content[len(reencoded) :])

    log, recovered = WriteAheadLog.open(wal_directory)
    assert recovered.repaired is None
    puts = []
    for entry in recovered.entries:
        message = raftpb.Entry(Type=entry.type, Term=entry.term, Index=entry.index)
        if entry.data:
            message.Data = entry.data
        assert encode_entry(entry) == message.SerializeToString()
        if entry.type == 0 and entry.data:
            with contextlib.suppress(DecodeError):  # etcd stores its own settings as v2 requests
                request = etcdserverpb.InternalRaftRequest.FromString(entry.data)
                if request.HasField("put"):
                    puts.append((request.put.key, request.put.value))
    assert puts == [(b"key%d" % (number % 7), b"value %d" % number) for number in range(WRITES)]

    # Append what a new leader appends, an empty entry in a new term. etcd must continue from there.
    assert recovered.hard_state is not None
    term, vote, commit = recovered.hard_state
    log.append([LogEntry(0, term + 1, log.last_index + 1, b"")], (term + 1, vote, commit))
    log.close()
    server.start()
    with server:
        assert etcdctl(server, "get", "key1", "--print-value-only").strip() == "value 29"
        assert f'"raft_term":{term + 2}' in etcdctl(server, "get", "key1", "--write-out=json")
