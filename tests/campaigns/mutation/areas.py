"""The modules to mutate, and the tests that should notice."""

from typing import NamedTuple


class Area(NamedTuple):
    """Modules with their nearest tests. Both are glob patterns, separated by spaces."""

    #: Relative to dualmode/.
    modules: str
    #: Relative to tests/. A survivor runs every test that calls its function, so distant tests cost more than they add.
    tests: str
    #: Whether to drop arguments too, which doubles the mutants. Most of them are type errors, but a dropped range end
    #: is the typical slip in a permission check.
    drops_arguments: bool = False


#: In the order in which they run.
AREAS = {
    "authorization": Area(
        "member/state/auth/authorization.py member/state/auth/*permissions.py member/auth/call_access.py",
        "member/state/auth member/auth/test_call*.py member/state/test_missing_checks.py "
        "member/auth/test_pending_logins.py member/lease/test_listing.py",
        drops_arguments=True,
    ),
    "head-cache": Area("storage/mvcc/head_cache.py", "storage/mvcc/test_head_cache.py storage/mvcc/test_store.py"),
    "small-caches": Area(
        "storage/mvcc/survivors.py http/h1/head_cache.py proxy/identity/logins.py",
        "storage/mvcc/test_survivors.py http/test_h1_cached_heads.py proxy/identity",
    ),
    "proxy-cache": Area("proxy/cache/*.py", "proxy/cache"),
    "accounts": Area(
        "member/state/auth/accounts.py member/state/auth/management.py member/auth/*_tokens.py",
        "member/state/auth member/auth/test_*_tokens.py member/auth/test_call_access.py "
        "member/auth/test_pending_logins.py",
    ),
    "range-cache": Area(
        "member/kv/range_cache.py member/kv/segment.py member/kv/undo_log.py member/kv/read_caches.py",
        "member/kv/test_*cache*.py member/kv/test_staged_changes.py member/kv/test_undo_log.py",
    ),
    "key-counts": Area(
        "member/state/kv/counts.py member/kv/pinned_views.py",
        "member/state/kv/test_count*.py member/kv/test_pinned_views.py member/kv/test_cache_model.py "
        "member/kv/test_staged_changes.py member/state/kv/test_key_blocks.py",
    ),
    "leases": Area(
        "member/lease/lessor.py member/lease/expiry.py member/lease/renewals.py member/state/leases.py",
        "member/lease/test_lessor*.py member/lease/test_expiry.py member/lease/test_renewals.py "
        "member/lease/test_service.py member/state/test_leases.py",
    ),
    "lease-service": Area(
        "member/lease/service.py",
        "member/lease/test_service.py member/lease/test_renewals.py member/lease/test_listing.py "
        "member/lease/test_cluster_leader.py",
    ),
    "log-compaction": Area(
        "member/replica/log_compaction.py", "member/replica/test_log_compaction.py member/replica/test_log_retention.py"
    ),
}
