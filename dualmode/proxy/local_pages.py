"""The HTTP endpoints that the proxy serves itself.

/proxy/health     whether the proxy can serve requests, in the format of etcd's /health
/proxy/endpoints  which endpoints are healthy, which are in use, and why the others are not
/proxy/metrics    the proxy's metrics; /metrics is forwarded to a member, as by etcd's gRPC proxy
/proxy/loaded     what `dualmode setup status` compares, only for a certificate with the common name root

With --workers, the metrics cover all workers, and the others describe the worker that responds. If the member serves
no HTTP on its client port, the proxy serves /health itself.
"""

from __future__ import annotations

import json
from collections.abc import Callable

from dualmode.errors import PERMISSION_DENIED
from dualmode.http.routing import Route
from dualmode.proxy.cache.ranges import ResponseCache
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.health_page import health_after_reconnecting
from dualmode.proxy.registration.service import RegistrationService
from dualmode.proxy.sharing.watch_service import SharedWatchService
from dualmode.proxy.workers.worker import Worker, metrics_route
from dualmode.status.metrics import Bindings, process_page
from dualmode.status.prometheus_text import Labels
from dualmode.status.responses import JSON, HttpResponse
from dualmode.status.routes import AwaitedPageRoute, PageCall, PageRoute


def local_pages(
    upstreams: Upstreams,
    watches: SharedWatchService | None,
    cache: ResponseCache | None = None,
    registration: RegistrationService | None = None,
    extra_metrics: Bindings | None = None,
    worker: Worker | None = None,
) -> dict[bytes, Route]:
    """Return the route of each path. `extra_metrics` are added to /proxy/metrics."""
    metrics = process_page()
    metrics.bind(extra_metrics or {})
    counts: Callable[[], tuple[int, int]] = watches.counts if watches is not None else lambda: (0, 0)
    metrics.bind(
        {
            "dualmode_proxy_endpoints": lambda: len(upstreams.order()),
            "dualmode_proxy_connected": lambda: int(upstreams.ready is not None),
            "dualmode_proxy_endpoint_up": lambda: _states(upstreams),
            "dualmode_proxy_calls_total": lambda: upstreams.calls,
            "dualmode_proxy_calls_repeated_total": lambda: upstreams.repeated,
            "dualmode_proxy_endpoints_lost_total": lambda: (
                upstreams.lost + (0 if upstreams.balancer is None else upstreams.balancer.lost)
            ),
            "dualmode_proxy_rounds_failed_total": lambda: upstreams.rounds_failed,
            "dualmode_proxy_client_watches": lambda: counts()[0],
            "dualmode_proxy_member_watches": lambda: counts()[1],
            "etcd_grpc_proxy_watchers_coalescing_total": lambda: max(0, counts()[0] - counts()[1]),
        }
    )
    if cache is not None:
        metrics.bind(
            {
                "etcd_grpc_proxy_cache_hits_total": lambda: cache.hits,
                "etcd_grpc_proxy_cache_misses_total": lambda: cache.misses,
                "etcd_grpc_proxy_cache_keys_total": lambda: len(cache),
                "dualmode_proxy_cache_bytes": lambda: cache.size_bytes,
            }
        )
    if registration is not None:
        metrics.bind(
            {
                "dualmode_proxy_registered": lambda: int(registration.is_registered),
                "dualmode_proxy_announced": lambda: registration.announced_proxies,
            }
        )
    return {
        b"/proxy/health": AwaitedPageRoute(lambda _: health_after_reconnecting(upstreams)),
        b"/proxy/metrics": metrics_route(metrics, worker),
        b"/proxy/endpoints": PageRoute(lambda: endpoints(upstreams)),
    }


def check_root_certificate(call: PageCall) -> None:
    """Raise RpcError unless the caller has a verified certificate of root. A proxy knows no roles."""
    if call.peer.common_name != "root":
        raise PERMISSION_DENIED


def _states(upstreams: Upstreams) -> dict[Labels, int]:
    return {(str(target),): int(not problem) for target, problem in upstreams.problems().items()}


def endpoints(upstreams: Upstreams) -> HttpResponse:
    """Report in JSON which endpoints are healthy, which are in use, and why the others are not."""
    used = {connection.target for connection in upstreams.connections()}
    rows = [
        {
            "endpoint": str(target),
            "up": not problem,
            "in_use": target in used,
            "reason": problem or ("" if target in used else "another one is in use"),
        }
        for target, problem in upstreams.problems().items()
    ]
    body = {"endpoints": rows, "tls_fails": upstreams.has_tls_problem}
    return HttpResponse(200, json.dumps(body).encode(), JSON)
