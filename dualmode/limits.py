"""Decides: the limits that several modules share, with their units in their names and the reasons for their numbers.

What one module alone reads stands in that module. No bare number in the tree bounds memory, time or count.
"""

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# --- gRPC requests -------------------------------------------------------------------------------------------

#: etcd's `--max-request-bytes`: one proposal. Entries of this size still replicate within a heartbeat.
MAX_REQUEST_BYTES: Final = 1536 * KIB
#: etcd allows this much on top for the gRPC message around a request, so that etcd's own error text is seen.
GRPC_OVERHEAD_BYTES: Final = 512 * KIB
#: etcd's `--max-txn-ops`: keeps one apply short.
MAX_TXN_OPERATIONS: Final = 128
#: etcd's `--max-learners`: members that get everything and decide nothing.
MAX_LEARNERS: Final = 1

#: Error texts whose header blocks are kept ready. etcd has some sixty; others carry what a client said.
REMEMBERED_STATUSES: Final = 256
#: A stream's `send` waits while more than this is unsent.
STREAM_UNSENT_BYTES: Final = 256 * KIB

# --- JSON gateway --------------------------------------------------------------------------------------------

#: JSON of a request against its message: base64 takes a third more, names and quotes the rest.
JSON_SIZE_FACTOR: Final = 2

# --- HTTP/2 (RFC 9113) ---------------------------------------------------------------------------------------

#: Streams open at once on one connection. etcd says 2^32-1; a bound keeps memory in hand and serves 10,000 watches
#: on one stream as well as on ten thousand.
HTTP2_CONCURRENT_STREAMS: Final = 16_384
#: A header list that is too large costs its call; above so many times that size, the connection: 1 MiB, as in Go.
HTTP2_DROPPED_HEADER_LISTS: Final = 16
#: Resets by the peer of streams that we were working on, above those we finished: the 2023 rapid reset
#: (CVE-2023-44487). A budget refilled by finished streams.
HTTP2_RESET_BUDGET: Final = 1000
#: Frames that cost us work and carry nothing (PING, SETTINGS, empty DATA, PRIORITY, WINDOW_UPDATE on closed streams)
#: between two frames that carry something: the 2019 floods.
HTTP2_IDLE_FRAMES_BUDGET: Final = 10_000
#: Bytes queued for one connection because the peer does not read: above it we stop reading from that peer.
CONNECTION_UNSENT_BYTES: Final = 4 * MIB
#: Remembered header blocks per connection (native engine): one per method and token in practice.
HTTP2_REMEMBERED_BLOCKS: Final = 256
#: What is queued for a stream because of flow control falls below this: time to produce more.
HTTP2_LOW_WATER_BYTES: Final = 64 * KIB
#: Between "open no more streams" and the last word on which ones we take: one round trip, a slow one.
HTTP2_GOAWAY_GRACE_SECONDS: Final = 1.0
#: Text sent to the peer in GOAWAY: enough to name the fault.
HTTP2_DEBUG_BYTES: Final = 256

# --- HTTP/1.1 ------------------------------------------------------------------------------------------------

#: Request line and headers together.
HTTP1_HEADER_BYTES: Final = 64 * KIB
#: Pipelined requests waiting behind the one that is being answered.
HTTP1_PIPELINED_BYTES: Final = 256 * KIB
#: Request heads that a connection remembers, and the longest of them: a client says much the same each time, in some
#: 200 bytes, and one that does not must not fill the memory.
HTTP1_KNOWN_HEADS: Final = 32
HTTP1_KNOWN_HEAD_BYTES: Final = 4 * KIB
#: Bytes of a streamed body that the reader has not yet consumed: above it we ask not to be given more.
HTTP1_UNREAD_BYTES: Final = MIB

# --- Listeners -----------------------------------------------------------------------------------------------

#: One read. Above 128 KiB the allocator maps and clears fresh pages for every call, which costs five times the call.
RECEIVE_BYTES: Final = 64 * KIB
#: After the last byte is sent we read on this long for the peer's end, so that a reset does not overtake our answer.
LINGER_SECONDS: Final = 1.0
#: Accepting pauses this long when the process or the machine has no descriptor left.
ACCEPT_PAUSE_SECONDS: Final = 0.1
#: From accept to the end of the TLS handshake, and from there to the first complete request: slow-loris bound.
HANDSHAKE_TIMEOUT_SECONDS: Final = 10.0
HEADER_TIMEOUT_SECONDS: Final = 30.0
#: Between GOAWAY and the end of a connection whose calls do not finish.
DRAIN_TIMEOUT_SECONDS: Final = 5.0
#: How often connections look at their timers. Coarse on purpose: no timer per read.
TICK_SECONDS: Final = 0.5
#: Most answers are made in this time: who has closed its half of an HTTP/1.1 connection for longer counts as gone.
USUAL_ANSWER_SECONDS: Final = 0.1

# --- Member --------------------------------------------------------------------------------------------------

#: Proposals taken into one batch: bounds how long one apply pass holds the loop (about 10 ms).
PROPOSALS_PER_BATCH: Final = 512
#: Free space under which writes are refused, so that what is already in the log can still be flushed: three memtables
#: (24 MiB each), and a WAL segment. A small disk has a smaller reserve.
FREE_SPACE_BYTES: Final = 160 * MIB
#: Between two tries to write to a disk that is full.
DISK_FULL_RETRY_SECONDS: Final = 0.2
#: Rows looked at in one step of a compaction at most; how many they really are goes by the time that steps take.
COMPACTION_STEP_ROWS: Final = 1000
#: The default minimum pause between two compaction steps.
COMPACTION_PAUSE_SECONDS: Final = 0.002

# --- Storage -------------------------------------------------------------------------------------------------

#: A record from this size on is stored once, with its revision, and its head says where. To look there costs a read as
#: much as copying so many bytes.
STORE_ONCE_BYTES: Final = 16 * KIB
#: etcd's segment size of the write-ahead log: a new file is begun when this is passed.
WAL_SEGMENT_BYTES: Final = 64_000_000
#: The smallest segment size, used on small disks.
WAL_SMALLEST_SEGMENT_BYTES: Final = 4_000_000
#: The most that is written to the log between two log snapshots: one segment, however large the entries are.
LOG_SNAPSHOT_BYTES: Final = 64_000_000
#: etcd's `--max-wals`: released segments beyond this many are deleted.
WAL_SEGMENTS_KEPT: Final = 5

# --- Snapshots -----------------------------------------------------------------------------------------------

#: Read from the snapshot's file at a time, in a thread.
SNAPSHOT_READ_BYTES: Final = 1 * MIB

# --- Leases --------------------------------------------------------------------------------------------------

#: Between two looks at the heap of expiries (etcd: 500 ms).
LEASE_EXPIRY_INTERVAL_SECONDS: Final = 0.5
#: etcd's interval and batch of `--experimental-enable-lease-checkpoint`.
LEASE_CHECKPOINT_INTERVAL_SECONDS: Final = 300.0

# --- Watches -------------------------------------------------------------------------------------------------

#: Bytes unsent on one watch stream; above it its watchers get their events from the store when it has drained.
#: A few round trips' worth of a fast client, and small enough that a thousand stalled clients cost 256 MiB.
WATCH_STREAM_UNSENT_BYTES: Final = 256 * KIB
#: A response that gathers events of several revisions grows no further than this; those of one revision stay together.
WATCH_RESPONSE_BYTES: Final = 512 * KIB
#: Watchers on one stream (etcd has no bound): each costs about a kilobyte.
WATCHERS_PER_STREAM: Final = 100_000
#: A revision with more changes reaches its watchers by itself, in slices of this many changes.
WATCH_LONG_REVISION_CHANGES: Final = 1000
WATCH_LONG_SLICE_CHANGES: Final = 512
WATCH_SLICE_BYTES: Final = 1 * MIB

# --- Our own client ------------------------------------------------------------------------------------------

#: From connect to the server's first bytes: after it another endpoint is tried. Above one lost SYN (1 s) and its retry.
CONNECT_TIMEOUT_SECONDS: Final = 5.0
#: One message of an answer: as etcd's own client, all that gRPC's length field of a sane server can say.
CLIENT_MESSAGE_BYTES: Final = 2**31 - 1
#: Pauses of a client between two rounds over all endpoints: from the first to the longest.
CLIENT_RETRY_SECONDS: Final = 0.05
CLIENT_LONGEST_RETRY_SECONDS: Final = 1.0
#: One call of a program, tries at other endpoints included, unless it says otherwise: longer than an election.
CLIENT_CALL_SECONDS: Final = 10.0

#: Applied entries between two log snapshots (`--snapshot-count`). etcd 3.6 says 10,000, to hold less of the log in
#: memory. Ours costs a flush of the store, which it pays for by itself after about 30,000 small puts: at that rate it
#: is free, the log in memory takes 12 MB, and a start after a crash replays for half a second.
LOG_SNAPSHOT_ENTRIES: Final = 30_000

# --- Members among themselves ----------------------------------------------------------------------------------

#: Entries of one append that we send (etcd's maxSizePerMsg).
APPEND_BYTES: Final = 1 * MIB
#: etcd's bound of one message on a stream between members.
PEER_MESSAGE_BYTES: Final = 512 * MIB
#: etcd's dial timeout between members.
PEER_DIAL_SECONDS: Final = 1.0
#: etcd's deadline of every read and write between members.
PEER_READ_SECONDS: Final = 5.0
#: Plain calls to a peer (members, version, leases).
PEER_CALL_SECONDS: Final = 5.0
#: Body of a plain call between members: a lease request, a hash request, and their answers.
PEER_BODY_BYTES: Final = 1 * MIB
#: What needs the leader asks again after so long while none is known.
LEADER_RETRY_SECONDS: Final = 0.05
#: etcd's monitorVersionInterval.
VERSION_CHECK_SECONDS: Final = 4.0
#: Between two looks of the autopilot.
AUTOPILOT_SECONDS: Final = 1.0
