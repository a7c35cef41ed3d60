"""The limits on sizes, counts and times that several packages share.

A limit that only one package uses is defined in that package.
"""

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# --- Requests ------------------------------------------------------------------------------------------------

#: The default of `--max-request-bytes`, as in etcd. An entry of this size replicates within one heartbeat interval.
MAX_REQUEST_BYTES: Final = 1536 * KIB
#: How far a gRPC message may exceed the request limit, as in etcd, so that the client gets etcd's error and not gRPC's.
GRPC_OVERHEAD_BYTES: Final = 512 * KIB
#: The default of `--max-txn-ops`, as in etcd. It limits the time that applying one transaction takes.
MAX_TXN_OPERATIONS: Final = 128
#: A transaction's comparisons and operations at all levels may total this many times `--max-txn-ops`. etcd's rule for
#: nesting alone admits hundreds of thousands.
NESTED_TXN_FACTOR: Final = 64
#: How much larger a request may be as JSON than as protobuf. Base64 adds a third; names and quotes add the rest.
JSON_SIZE_FACTOR: Final = 2
#: A stream's `send` waits while more than this is unsent.
STREAM_UNSENT_BYTES: Final = 256 * KIB

# --- HTTP/2 --------------------------------------------------------------------------------------------------

#: The maximum number of concurrent streams on a connection. etcd has no limit; this one bounds memory use and still
#: allows 10,000 watches with a stream each.
HTTP2_CONCURRENT_STREAMS: Final = 16_384
#: How many active streams a peer may reset, as a defence against rapid reset attacks (CVE-2023-44487). Completed
#: streams refill the budget.
HTTP2_RESET_BUDGET: Final = 1000
#: The number of header blocks cached per connection. In practice there is one for each method and token.
HTTP2_REMEMBERED_BLOCKS: Final = 256
#: The time between the first and the final GOAWAY of a graceful shutdown: one slow round trip.
HTTP2_GOAWAY_GRACE_SECONDS: Final = 1.0

# --- Connections ---------------------------------------------------------------------------------------------

#: The size of one socket read. Above 128 KiB, the allocator maps fresh pages for every read, at five times its cost.
RECEIVE_BYTES: Final = 64 * KIB
#: Reading from a connection pauses while more than this is queued for a peer that does not read.
CONNECTION_UNSENT_BYTES: Final = 4 * MIB
#: How long a closing connection waits for the peer to close, so that a TCP reset does not discard the last response.
LINGER_SECONDS: Final = 1.0
#: The pause before accepting again when the process or the system has run out of file descriptors.
ACCEPT_PAUSE_SECONDS: Final = 0.1
#: The default of `--drain-timeout`.
DRAIN_TIMEOUT_SECONDS: Final = 5.0
#: The interval at which connections check their timeouts. A coarse shared tick avoids a timer for each read.
TICK_SECONDS: Final = 0.5
#: The time within which most responses are sent. An HTTP/1.1 client that has half-closed its connection for longer is
#: considered gone.
TYPICAL_RESPONSE_SECONDS: Final = 0.1
#: The time from connecting to the server's first bytes, after which a client tries another endpoint. It allows for a
#: lost SYN (1 s) and its retransmission.
CONNECT_TIMEOUT_SECONDS: Final = 5.0

# --- Disk ----------------------------------------------------------------------------------------------------

#: Writes are refused below this much free space, so that logged entries can still be flushed: three memtables and a WAL
#: segment. A small disk has a smaller reserve.
FREE_SPACE_BYTES: Final = 160 * MIB
#: The interval between attempts to write to a full disk.
DISK_FULL_RETRY_SECONDS: Final = 0.2
#: The size at which the WAL continues in a new segment file, as in etcd.
WAL_SEGMENT_BYTES: Final = 64_000_000
#: The default of `--max-wals`: the number of segment files to retain.
WAL_SEGMENTS_KEPT: Final = 5
#: The most data that is logged between two log snapshots, however few entries that is: one segment.
LOG_SNAPSHOT_BYTES: Final = 64_000_000
#: The size of one read from a snapshot file.
SNAPSHOT_READ_BYTES: Final = 1 * MIB
#: A snapshot file goes to the disk in parts of this size. The WAL's syncs would otherwise wait behind gigabytes.
SNAPSHOT_SYNC_BYTES: Final = 16 * 1024 * 1024

# --- Leases and watches --------------------------------------------------------------------------------------

#: The interval between checks for expired leases, as in etcd.
LEASE_EXPIRY_INTERVAL_SECONDS: Final = 0.5
#: The unsent data on a watch stream beyond which its watchers pause, and later catch up from the store. It covers a few
#: round trips of a fast client, and a thousand stalled clients cost only 256 MiB.
WATCH_STREAM_UNSENT_BYTES: Final = 256 * KIB
#: The maximum number of watchers on one stream, each of which takes about a kilobyte. etcd has no limit.
WATCHERS_PER_STREAM: Final = 100_000

# --- Open files ----------------------------------------------------------------------------------------------

#: The table and blob files that the store may always keep open. They are among the descriptors that a server reserves.
MIN_STORE_OPEN_FILES: Final = 64
#: Enough for a store of 50 GB, in which each 16 MiB can have a table file and a blob file. An open file takes about
#: 2 kB of memory, and opening one costs as much as four reads.
MAX_STORE_OPEN_FILES: Final = 8192
_USUAL_DESCRIPTOR_LIMIT: Final = 1024
#: Up to this limit the store gets at most `_SCARCE_STORE_OPEN_FILES`, so that 10,000 connections fit.
_AMPLE_DESCRIPTOR_LIMIT: Final = 12 * 1024
_SCARCE_STORE_OPEN_FILES: Final = 1024


def store_open_files(descriptor_limit: int) -> int:
    """Return how many files the store may keep open, if the process may have `descriptor_limit` descriptors."""
    spare = max(0, descriptor_limit - _USUAL_DESCRIPTOR_LIMIT)
    ample = max(0, descriptor_limit - _AMPLE_DESCRIPTOR_LIMIT)
    files = min(MIN_STORE_OPEN_FILES + spare // 4, _SCARCE_STORE_OPEN_FILES) + ample // 2
    return min(files, MAX_STORE_OPEN_FILES)


# --- Cluster -------------------------------------------------------------------------------------------------

#: The default of `--max-learners`, as in etcd.
MAX_LEARNERS: Final = 1
#: The timeout for connecting to a peer is this plus the election timeout, as in etcd.
PEER_DIAL_SECONDS: Final = 1.0
#: The default timeout of each read and write on a peer connection, as in etcd.
PEER_READ_SECONDS: Final = 5.0
#: The minimum timeout of a unary peer request, such as those for members, versions and leases.
PEER_CALL_SECONDS: Final = 5.0
#: The delay before retrying an operation that needs a leader while there is none.
LEADER_RETRY_SECONDS: Final = 0.05
#: The interval between checks of the members' versions (etcd's monitorVersionInterval).
VERSION_CHECK_SECONDS: Final = 4.0
