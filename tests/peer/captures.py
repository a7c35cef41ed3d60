"""Bytes captured from etcd 3.4.23, sent by the leader 77d30ea154280a1c to the learner 76e8d99ba7e21dd7."""

LEADER = 0x77D30EA154280A1C
LEARNER = 0x76E8D99BA7E21DD7

#: A heartbeat without a length prefix, as in a POST.
HEARTBEAT = bytes.fromhex(
    "0808 10d7bb88bfbab3b6f476 189c94a0a195d4c3e977 2002 2800 3000 4004 4a0a12080a0228001000 1800 5000 5800"
)
#: The link heartbeat that keeps a stream alive.
LINK_HEARTBEAT = bytes.fromhex("0808 1000 1800 2000 2800 3000 4000 4a0a12080a0228001000 1800 5000 5800")
#: A put of "foo" with a substituted request ID, and the entry and stream unit that contain it.
PUT = bytes.fromhex("220b0a03") + b"foo" + bytes.fromhex("1204") + b"bar1" + bytes.fromhex("a2060a08e2f6c9d3a1c5f7b202")
ENTRY = bytes.fromhex("0800 1002 1807 221a") + PUT
APPENDED = (
    bytes.fromhex("01 0000000000000001") + len(ENTRY).to_bytes(8, "big") + ENTRY + bytes.fromhex("0000000000000007")
)
