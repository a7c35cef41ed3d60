"""The start-up and graceful shutdown of `dualmode proxy --mode tcp`.

The gateway stores nothing on disk and inspects no traffic, so TLS and authentication are between clients and members.
As with etcd's gateway, it never asks a member for the member list.

--listen-metrics-urls serves /metrics and /health, which returns status 503 if no endpoint is active.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode.client.srv import RecordLookup, look_up_records
from dualmode.config.settings import ProxySettings
from dualmode.edge.address import listen_sockets
from dualmode.edge.listener import Listener, bind_all
from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.edge.server import Server
from dualmode.http.routing import Mux
from dualmode.proxy.endpoints.same_address import refuse_loops
from dualmode.proxy.endpoints.srv import Remote, by_records
from dualmode.proxy.tcp.gateway import Gateway
from dualmode.proxy.tcp.remotes import Remotes
from dualmode.proxy.workers.worker import Worker, metrics_route
from dualmode.rpc.access_guard import PageRefusingMux
from dualmode.rpc.http_access import AccessRules
from dualmode.runtime import log
from dualmode.serving import until_cancelled
from dualmode.status.metrics import process_page
from dualmode.status.responses import TEXT, HttpResponse
from dualmode.status.routes import PageRoute
from dualmode.urls import Url, parse_address

#: The minimum `--retry-delay`, which keeps a member that is down from being dialled in a tight loop.
GATEWAY_RETRY_DELAY_SECONDS: Final = 0.1

_log = log.get("gateway")


async def run(settings: ProxySettings, worker: Worker | None = None, *, ready: Callable[[], None]) -> None:
    """Run a gateway until cancelled, and call `ready` once it accepts connections.

    `worker` is given if this process is one of several. Raises StartError, with nothing left open, if the gateway
    cannot start, and later any error of a listener.
    """
    own = settings.serving
    found = await find_remotes(settings)
    await refuse_loops([remote.url for remote in found], own.client_urls + own.metrics_urls)
    remotes = Remotes(found, max(settings.retry_delay_seconds, GATEWAY_RETRY_DELAY_SECONDS))
    options = ServerOptions()
    listeners = _bind(own.client_urls, own.reuse_port)
    try:
        metrics_listeners = _bind(own.metrics_urls, own.reuse_port)
    except BaseException:
        for listener in listeners:
            listener.close()
        raise
    rediscover = (lambda: find_remotes(settings)) if settings.srv_domain else None
    gateway = Gateway(
        listeners,
        remotes,
        settings.dial_timeout_seconds,
        options.connections,
        rediscover=rediscover,
        write_timeout_seconds=settings.write_timeout_seconds,
    )
    mux = PageRefusingMux(pages(gateway, worker), AccessRules.of(settings.serving))
    server = Server(metrics_listeners, mux, options)
    await until_cancelled(lambda stopping: _serve_until_stopped(gateway, server, listeners, ready, stopping))


async def _serve_until_stopped(
    gateway: Gateway, server: Server, listeners: list[Listener], ready: Callable[[], None], stopping: trio.Event
) -> None:
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        await nursery.start(gateway.run)
        _log.info(
            "ready to proxy client requests",
            addresses=[listener.address for listener in listeners],
            endpoints=[*map(str, gateway.remotes.active)],
        )
        ready()
        await stopping.wait()
        await gateway.close()
        await server.close(0)


def _bind(urls: tuple[Url, ...], reuse_port: bool) -> list[Listener]:
    return bind_all(listen_sockets(map(str, urls)), reuse_port=reuse_port)


async def find_remotes(settings: ProxySettings, lookup: RecordLookup = look_up_records) -> list[Remote]:
    """Return the remotes from SRV records or `--endpoints`. Raises StartError if there are none or one has no host."""
    if settings.srv_domain:
        return await by_records(settings, lookup)
    return [Remote(parse_address(str(url))) for url in settings.endpoints]


def pages(gateway: Gateway, worker: Worker | None = None) -> Mux:
    """Return the mux of `--listen-metrics-urls`, which serves /metrics and /health."""
    metrics = process_page()
    metrics.bind(
        {
            "dualmode_gateway_endpoints": lambda: len(gateway.remotes),
            "dualmode_gateway_endpoints_active": lambda: len(gateway.remotes.active),
            "dualmode_gateway_connections": lambda: gateway.open,
            "dualmode_gateway_connections_total": lambda: gateway.accepted.value,
            "dualmode_gateway_connections_refused_total": lambda: gateway.refused.value,
            "dualmode_gateway_sent_bytes_total": lambda: gateway.bytes_to_remotes.value,
            "dualmode_gateway_received_bytes_total": lambda: gateway.bytes_to_clients.value,
        }
    )
    builder = MuxBuilder().path(b"/metrics", metrics_route(metrics, worker))
    return builder.path(b"/health", PageRoute(lambda: health(gateway))).build()


def health(gateway: Gateway) -> HttpResponse:
    """Report, in the format of etcd's /health, whether any remote is active."""
    if gateway.remotes.active:
        return HttpResponse(200, b'{"health":"true","reason":""}', TEXT)
    return HttpResponse(503, b'{"health":"false","reason":"no endpoint can be connected"}', TEXT)
