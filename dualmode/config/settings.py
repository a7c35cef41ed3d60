"""Decides: what a mode is started with: every option resolved, checked and in our own terms and units.

Nothing here knows flags; `resolve.py` makes these from the options.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dualmode import limits
from dualmode.urls import Url

#: etcd's quota of the store where `--quota-backend-bytes` is 0 or not given.
DEFAULT_QUOTA_BYTES: Final = 2 * 1024 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class LogSettings:
    """What the log shows; the arguments of `log.configure`."""

    level: str
    form: str  #: json or console
    outputs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TlsSettings:
    """Files and rules of TLS on one kind of listener; empty strings are "not given"."""

    cert_file: str
    key_file: str
    trusted_ca_file: str
    client_cert_auth: bool
    #: For calls of our own, where they are not the server's.
    client_cert_file: str
    client_key_file: str
    crl_file: str
    allowed_common_names: tuple[str, ...]
    allowed_hostnames: tuple[str, ...]
    checks_caller_address: bool  #: of members: their certificates count only where they may call from
    is_automatic: bool  #: --auto-tls: a self-signed certificate is made when no file is given
    self_signed_validity_years: int
    cipher_suites: tuple[str, ...]  #: IANA names
    min_version: str  #: TLS1.2, TLS1.3 or empty
    max_version: str


@dataclass(frozen=True, slots=True)
class RateSettings:
    """What each client may ask for in a second; 0: no limit."""

    requests_per_second: int = 0
    bytes_per_second: int = 0
    unlimited_clients: tuple[str, ...] = ()  #: users, addresses, networks

    @property
    def is_on(self) -> bool:
        return bool(self.requests_per_second or self.bytes_per_second)


@dataclass(frozen=True, slots=True)
class ServingSettings:
    """What both modes serve their clients with."""

    client_urls: tuple[Url, ...]
    client_http_urls: tuple[Url, ...]  #: when given, plain HTTP is served here and gRPC alone on client_urls
    metrics_urls: tuple[Url, ...]
    tls: TlsSettings
    http2_engine: str  #: native or h2
    concurrent_streams: int
    max_connections: int  #: of clients; 0: no limit
    max_connections_per_address: int
    rates: RateSettings
    max_request_bytes: int
    keepalive_min_time_seconds: float
    keepalive_interval_seconds: float  #: 0: never ping
    keepalive_timeout_seconds: float
    keepalive_without_streams: bool
    reuse_port: bool
    cors: tuple[str, ...]  #: "*": every origin; empty: every one may read
    host_whitelist: tuple[str, ...]  #: empty or "*": every host
    has_json_gateway: bool
    has_status_page: bool
    status_page_writes: bool
    has_extensive_metrics: bool


@dataclass(frozen=True, slots=True)
class DiscoverySettings:
    """How a new cluster finds its members, when they are not named; all empty when they are."""

    url: str  #: v2
    srv_domain: str
    srv_name: str
    token: str  #: v3
    endpoints: tuple[Url, ...]
    dial_timeout_seconds: float
    request_timeout_seconds: float
    keepalive_time_seconds: float
    keepalive_timeout_seconds: float
    skip_verify: bool
    cert_file: str
    key_file: str
    trusted_ca_file: str
    user: str
    password: str

    @property
    def is_wanted(self) -> bool:
        return bool(self.url or self.srv_domain or self.endpoints)


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """Who this member is to the others."""

    peer_urls: tuple[Url, ...]  #: where we listen
    advertise_peer_urls: tuple[Url, ...]
    advertise_client_urls: tuple[Url, ...]
    peer_tls: TlsSettings
    #: Name to peer URLs of a new cluster; this member alone when nothing was said. Empty when discovery is wanted.
    initial_cluster: Mapping[str, tuple[Url, ...]]
    is_existing: bool  #: join a cluster rather than make one
    token: str
    discovery: DiscoverySettings
    force_new_cluster: bool
    replace_lost_member: bool
    calls_from_advertised: bool = False  #: others are called from the address that they call this member at


@dataclass(frozen=True, slots=True)
class AuthSettings:
    """How users are recognised."""

    token: str = "simple"  #: simple, or jwt with its options, as --auth-token has it  # noqa: S105
    token_ttl_seconds: float = 300.0  #: of simple tokens
    bcrypt_cost: int = 10
    trusts_certificates: bool = False  #: clients need a certificate, whose common name is a user


@dataclass(frozen=True, slots=True)
class PrefixLimit:
    """What may lie under one prefix of keys; 0: no limit."""

    prefix: bytes
    max_keys: int = 0
    max_bytes: int = 0  #: of keys and values


@dataclass(frozen=True, slots=True)
class AutopilotSettings:
    """Which changes of members a leader asks for by itself, after so many seconds; 0: never."""

    promote_after_seconds: float = 0.0  #: a learner that has been connected and caught up for so long
    remove_after_seconds: float = 0.0  #: a member that has not been connected for so long

    @property
    def is_wanted(self) -> bool:
        return bool(self.promote_after_seconds or self.remove_after_seconds)


@dataclass(frozen=True, slots=True)
class CoreSettings:
    """What a member is told about itself; where and how it listens is not its business. Programs and tests that start
    one without options get these defaults."""

    data_dir: Path
    heartbeat_seconds: float = 0.1
    election_seconds: float = 1.0
    initial_tick_advance: bool = True
    pre_vote: bool = True
    peer_read_seconds: float = limits.PEER_READ_SECONDS
    peer_write_seconds: float = limits.PEER_READ_SECONDS
    max_request_bytes: int = limits.MAX_REQUEST_BYTES
    max_txn_operations: int = limits.MAX_TXN_OPERATIONS
    max_range_keys: int = 0  #: that one range may read; 0: no limit
    max_range_bytes: int = 0  #: of its answer; 0: no limit
    prefix_limits: tuple[PrefixLimit, ...] = ()
    slow_apply_seconds: float = 0.1
    watch_progress_seconds: float = 600.0

    # What is kept on the disk, and how carefully.
    quota_bytes: int | None = DEFAULT_QUOTA_BYTES  #: None: no quota
    fsync: bool = True
    free_space_bytes: int = limits.FREE_SPACE_BYTES  #: under it writes are refused
    disk_full_retry_seconds: float = limits.DISK_FULL_RETRY_SECONDS
    snapshot_count: int = limits.LOG_SNAPSHOT_ENTRIES
    snapshot_bytes: int = limits.LOG_SNAPSHOT_BYTES
    snapshot_catch_up_entries: int = 5_000
    wal_segments_kept: int = limits.WAL_SEGMENTS_KEPT  #: 0: all
    auto_compaction_mode: str = "periodic"  #: or revision
    auto_compaction_seconds: float = 0.0  #: periodic; 0: never
    auto_compaction_revisions: int = 0  #: revision; 0: never
    compaction_step_rows: int = limits.COMPACTION_STEP_ROWS
    compaction_pause_seconds: float = limits.COMPACTION_PAUSE_SECONDS

    # The members of its cluster.
    max_learners: int = limits.MAX_LEARNERS
    strict_reconfig_check: bool = True
    highest_cluster_version: str = "3.6"  #: the release that others take this member for
    downgrade_check_seconds: float = limits.VERSION_CHECK_SECONDS
    autopilot: AutopilotSettings = AutopilotSettings()
    initial_corrupt_check: bool = True
    corrupt_check_seconds: float = 0.0  #: 0: never
    compact_hash_check_seconds: float = 0.0  #: 0: never

    lease_expiry_interval_seconds: float = limits.LEASE_EXPIRY_INTERVAL_SECONDS
    lease_checkpoint: bool = False
    lease_checkpoint_interval_seconds: float = limits.LEASE_CHECKPOINT_INTERVAL_SECONDS
    lease_checkpoint_persist: bool = False
    auth: AuthSettings = AuthSettings()

    @property
    def request_timeout_seconds(self) -> float:
        """How long a request may be on its way through the log (etcd: 5 s and two election timeouts)."""
        return 5.0 + 2 * self.election_seconds


@dataclass(frozen=True, slots=True)
class MemberSettings:
    """Everything `dualmode member` starts with."""

    name: str
    data_dir: Path
    log: LogSettings
    serving: ServingSettings
    cluster: ClusterSettings
    core: CoreSettings
    wal_dir: Path
    wal_segment_bytes: int  #: 0: as the disk allows
    stop_serving_on_defragmentation: bool  #: as far as the health service says

    @property
    def member_dir(self) -> Path:
        return self.data_dir / "member"


@dataclass(frozen=True, slots=True)
class UpstreamTls:
    """TLS of a proxy toward the members; empty strings are "not given"."""

    cert_file: str
    key_file: str
    trusted_ca_file: str  #: empty: the system's
    server_name: str  #: that members' certificates must have; empty: the host that is dialled
    skip_verify: bool
    is_borrowed: bool = False  #: taken from the listener or peer options, as `--proxy on` does


@dataclass(frozen=True, slots=True)
class ProxySettings:
    """Everything `dualmode proxy` starts with. One of endpoints, member_peer_urls, discovery_url and
    srv_domain says where to."""

    data_dir: Path
    log: LogSettings
    serving: ServingSettings
    endpoints: tuple[Url, ...]
    has_named_endpoints: bool  #: somebody gave them: what is remembered of another cluster does not count then
    #: As etcd's v2 proxy has it: peer URLs (of --initial-cluster) whose /members names the endpoints.
    member_peer_urls: tuple[Url, ...]
    discovery_url: str  #: where members have registered; as with etcd's v2 proxy
    srv_domain: str
    srv_name: str
    allows_insecure_srv: bool
    upstream_tls: UpstreamTls
    peer_tls: UpstreamTls | None  #: toward peer URLs; None: the same as `upstream_tls`
    keeps_cluster_file: bool  #: whether the known members are stored in the data directory
    follows_new_cluster: bool  #: whether a running proxy switches to a cluster that replaced the one it served
    own_user: tuple[str, str] | None  #: and the password: who the proxy itself is at the members
    #: Users and passwords for the names in clients' certificates; None: certificates say nothing to members.
    credentials_file: Path | None
    lets_unknown_users_pass: bool
    relays_bytes: bool  #: --mode tcp: nothing that passes through is read
    retry_delay_seconds: float  #: of --mode tcp: until a member that could not be connected is tried again
    is_readonly: bool
    endpoint_policy: str  #: a name of `proxy.policies.POLICIES`
    shares_watches: bool  #: identical watches of several clients are one at the members
    cache_bytes: int  #: of answers to serializable reads that are kept; 0: none
    has_access_log: bool  #: a line for every call
    refresh_seconds: float  #: between two looks at the member list; 0: never
    namespace: bytes
    advertise_client_urls: tuple[str, ...]  #: as text, URLs or host:port; empty: MemberList is forwarded
    resolver_prefix: str  #: empty: this proxy does not announce itself
    resolver_ttl_seconds: int
    dial_timeout_seconds: float
    write_timeout_seconds: float  #: while a member takes nothing of a request; 0: no bound
    read_timeout_seconds: float  #: until an answer begins; 0: no bound
    failure_wait_seconds: float  #: a member that has failed is left alone so long, where there is another one
    keepalive_time_seconds: float  #: 0: never ping
    keepalive_timeout_seconds: float

    @property
    def proxy_dir(self) -> Path:
        return self.data_dir / "proxy"
