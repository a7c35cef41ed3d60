"""Decides: what is true of each RPC, whoever serves it: one row for each method, the one place where it stands.

A new method gets its row here first. What has none is closed: it is for root, counts as a write, is not repeated, and
does not pass a proxy that serves a namespace. (etcd's CVE-2026-33413 was a list of methods to guard that somebody had
forgotten to add to.)
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final


class Caller(Enum):
    """Who gets as far as the handler where users log in."""

    ANYONE = "anyone"  #: asked before there is a login
    HANDLER = "handler"  #: the handler asks by itself, since it depends on the request
    USER = "user"  #: any user that exists
    USER_TO_ASK = "user to ask"  #: any user may ask which alarms there are, root may change them
    ROOT = "root"


class Effect(Enum):
    """What a call does, and so who may make it, and whether it may be sent again."""

    READS = "reads"  #: may be asked again when nobody knows whether the question has arrived
    STREAMS = "streams"  #: reads, and goes on, or is about the one member that is asked: not to be asked again
    WRITES = "writes"


class Keys(Enum):
    """What a proxy that serves a namespace does with the keys in its messages."""

    NONE = "none"  #: there are none: forwarded as it is
    REWRITTEN = "rewritten"  #: `proxy/namespace/rewriting.py` says how
    OF_ALL = "of all"  #: of all namespaces: refused


@dataclass(frozen=True, slots=True)
class Row:
    """What is true of one method."""

    name: str  #: "etcdserverpb.KV/Range"
    caller: Caller
    effect: Effect
    keys: Keys
    json_paths: tuple[str, ...]  #: where the JSON gateway has it; a POST with the whole message as its body


def _row(name: str, caller: Caller, effect: Effect, keys: Keys, *json_paths: str) -> Row:
    return Row(name, caller, effect, keys, json_paths)


_ANYONE, _HANDLER, _USER, _ROOT = Caller.ANYONE, Caller.HANDLER, Caller.USER, Caller.ROOT
_READS, _STREAMS, _WRITES = Effect.READS, Effect.STREAMS, Effect.WRITES
_NONE, _REWRITTEN = Keys.NONE, Keys.REWRITTEN
_KV, _LEASE, _AUTH = "etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Auth"
_CLUSTER, _MAINTENANCE = "etcdserverpb.Cluster", "etcdserverpb.Maintenance"
_LOCK, _ELECTION = "v3lockpb.Lock", "v3electionpb.Election"

# fmt: off
ROWS: Final = (
    _row(f"{_KV}/Range",       _HANDLER, _READS,   _REWRITTEN, "/v3/kv/range"),
    _row(f"{_KV}/RangeStream", _HANDLER, _STREAMS, _REWRITTEN),
    _row(f"{_KV}/Put",         _HANDLER, _WRITES,  _REWRITTEN, "/v3/kv/put"),
    _row(f"{_KV}/DeleteRange", _HANDLER, _WRITES,  _REWRITTEN, "/v3/kv/deleterange"),
    _row(f"{_KV}/Txn",         _HANDLER, _WRITES,  _REWRITTEN, "/v3/kv/txn"),
    _row(f"{_KV}/Compact",     _ROOT,    _WRITES,  _NONE,      "/v3/kv/compaction"),

    _row("etcdserverpb.Watch/Watch", _HANDLER, _STREAMS, _REWRITTEN, "/v3/watch"),

    _row(f"{_LEASE}/LeaseGrant",      _HANDLER, _WRITES, _NONE,      "/v3/lease/grant"),
    _row(f"{_LEASE}/LeaseRevoke",     _HANDLER, _WRITES, _NONE,      "/v3/lease/revoke", "/v3/kv/lease/revoke"),
    _row(f"{_LEASE}/LeaseKeepAlive",  _HANDLER, _WRITES, _NONE,      "/v3/lease/keepalive"),
    _row(f"{_LEASE}/LeaseTimeToLive", _HANDLER, _READS,  _REWRITTEN, "/v3/lease/timetolive", "/v3/kv/lease/timetolive"),
    _row(f"{_LEASE}/LeaseLeases",     _HANDLER, _READS,  _NONE,      "/v3/lease/leases", "/v3/kv/lease/leases"),

    _row(f"{_CLUSTER}/MemberAdd",     _ROOT, _WRITES, _NONE, "/v3/cluster/member/add"),
    _row(f"{_CLUSTER}/MemberRemove",  _ROOT, _WRITES, _NONE, "/v3/cluster/member/remove"),
    _row(f"{_CLUSTER}/MemberUpdate",  _ROOT, _WRITES, _NONE, "/v3/cluster/member/update"),
    _row(f"{_CLUSTER}/MemberList",    _USER, _READS,  _NONE, "/v3/cluster/member/list"),
    _row(f"{_CLUSTER}/MemberPromote", _ROOT, _WRITES, _NONE, "/v3/cluster/member/promote"),

    _row(f"{_MAINTENANCE}/Alarm",      Caller.USER_TO_ASK, _WRITES, _NONE, "/v3/maintenance/alarm"),
    _row(f"{_MAINTENANCE}/Status",     _USER, _READS,   _NONE,       "/v3/maintenance/status"),
    _row(f"{_MAINTENANCE}/Defragment", _ROOT, _WRITES,  _NONE,       "/v3/maintenance/defragment"),
    _row(f"{_MAINTENANCE}/Hash",       _ROOT, _READS,   _NONE,       "/v3/maintenance/hash"),
    _row(f"{_MAINTENANCE}/HashKV",     _ROOT, _READS,   _NONE,       "/v3/maintenance/hashkv"),
    _row(f"{_MAINTENANCE}/Snapshot",   _ROOT, _STREAMS, Keys.OF_ALL, "/v3/maintenance/snapshot"),
    _row(f"{_MAINTENANCE}/MoveLeader", _ROOT, _WRITES,  _NONE,       "/v3/maintenance/transfer-leadership"),
    _row(f"{_MAINTENANCE}/Downgrade",  _ROOT, _WRITES,  _NONE,       "/v3/maintenance/downgrade"),

    _row(f"{_AUTH}/AuthEnable",           _ROOT,    _WRITES, _NONE,      "/v3/auth/enable"),
    _row(f"{_AUTH}/AuthDisable",          _ROOT,    _WRITES, _NONE,      "/v3/auth/disable"),
    _row(f"{_AUTH}/AuthStatus",           _ANYONE,  _READS,  _NONE,      "/v3/auth/status"),
    _row(f"{_AUTH}/Authenticate",         _ANYONE,  _WRITES, _NONE,      "/v3/auth/authenticate"),
    _row(f"{_AUTH}/UserAdd",              _ROOT,    _WRITES, _NONE,      "/v3/auth/user/add"),
    _row(f"{_AUTH}/UserGet",              _HANDLER, _READS,  _NONE,      "/v3/auth/user/get"),
    _row(f"{_AUTH}/UserList",             _ROOT,    _READS,  _NONE,      "/v3/auth/user/list"),
    _row(f"{_AUTH}/UserDelete",           _ROOT,    _WRITES, _NONE,      "/v3/auth/user/delete"),
    _row(f"{_AUTH}/UserChangePassword",   _ROOT,    _WRITES, _NONE,      "/v3/auth/user/changepw"),
    _row(f"{_AUTH}/UserGrantRole",        _ROOT,    _WRITES, _NONE,      "/v3/auth/user/grant"),
    _row(f"{_AUTH}/UserRevokeRole",       _ROOT,    _WRITES, _NONE,      "/v3/auth/user/revoke"),
    _row(f"{_AUTH}/RoleAdd",              _ROOT,    _WRITES, _NONE,      "/v3/auth/role/add"),
    _row(f"{_AUTH}/RoleGet",              _HANDLER, _READS,  _REWRITTEN, "/v3/auth/role/get"),
    _row(f"{_AUTH}/RoleList",             _ROOT,    _READS,  _NONE,      "/v3/auth/role/list"),
    _row(f"{_AUTH}/RoleDelete",           _ROOT,    _WRITES, _NONE,      "/v3/auth/role/delete"),
    _row(f"{_AUTH}/RoleGrantPermission",  _ROOT,    _WRITES, _REWRITTEN, "/v3/auth/role/grant"),
    _row(f"{_AUTH}/RoleRevokePermission", _ROOT,    _WRITES, _REWRITTEN, "/v3/auth/role/revoke"),

    # Locks and elections are made of puts, transactions, watches and leases, each of which asks for its own.
    _row(f"{_LOCK}/Lock",         _HANDLER, _WRITES,  _REWRITTEN, "/v3/lock/lock"),
    _row(f"{_LOCK}/Unlock",       _HANDLER, _WRITES,  _REWRITTEN, "/v3/lock/unlock"),
    _row(f"{_ELECTION}/Campaign", _HANDLER, _WRITES,  _REWRITTEN, "/v3/election/campaign"),
    _row(f"{_ELECTION}/Proclaim", _HANDLER, _WRITES,  _REWRITTEN, "/v3/election/proclaim"),
    _row(f"{_ELECTION}/Leader",   _HANDLER, _STREAMS, _REWRITTEN, "/v3/election/leader"),
    _row(f"{_ELECTION}/Observe",  _HANDLER, _STREAMS, _REWRITTEN, "/v3/election/observe"),
    _row(f"{_ELECTION}/Resign",   _HANDLER, _WRITES,  _REWRITTEN, "/v3/election/resign"),

    _row("dualmodepb.Limits/PrefixUsage", _USER, _READS, Keys.OF_ALL, "/v3/limits/prefixes"),

    _row("grpc.health.v1.Health/Check", _ANYONE, _READS,   _NONE),
    _row("grpc.health.v1.Health/List",  _ANYONE, _READS,   _NONE),
    _row("grpc.health.v1.Health/Watch", _ANYONE, _STREAMS, _NONE),
    _row("grpc.reflection.v1.ServerReflection/ServerReflectionInfo",      _ANYONE, _STREAMS, _NONE),
    _row("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", _ANYONE, _STREAMS, _NONE),
)
# fmt: on

#: By the name of the method: "etcdserverpb.KV/Range".
METHODS: Final = {row.name: row for row in ROWS}
#: Paths of gRPC calls that may be sent again when nobody knows whether they have arrived.
REPEATABLE: Final = frozenset(f"/{row.name}".encode() for row in ROWS if row.effect is Effect.READS)
#: Paths of gRPC calls that change nothing.
READING: Final = frozenset(f"/{row.name}".encode() for row in ROWS if row.effect is not Effect.WRITES)
