"""Check a member through its health and metrics endpoints, which need no authentication.

With authentication enabled the gRPC status calls require a user, and a `Cluster` does not know the program's users.
"""

from __future__ import annotations

import http.client
import json
import re
import time
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from dualmode.edge.tls import ClientTls, ClientTlsOptions

#: The check does a linearizable read, which needs a quorum. Alarms say nothing about the quorum.
_HEALTH: Final = "/health?exclude=NOSPACE&exclude=CORRUPT"


def has_quorum(url: str, files: Mapping[str, Any], timeout_seconds: float) -> bool:
    """Return whether the member at `url` has a quorum. `files` are the TLS arguments of its clients."""
    return _page(url, _HEALTH, files, timeout_seconds) is not None


def leads(url: str, files: Mapping[str, Any], timeout_seconds: float) -> bool:
    """Return whether the member at `url` is the leader and has a quorum."""
    metrics = _page(url, "/metrics", files, timeout_seconds) or b""
    return b"\netcd_server_is_leader 1\n" in metrics and has_quorum(url, files, timeout_seconds)


def has_watchers(url: str, files: Mapping[str, Any], timeout_seconds: float) -> bool:
    """Return whether the member at `url` reports that it serves a watch. A Unix socket is not asked."""
    if not url.startswith("http"):
        return False
    # The first scrape of the metrics takes as long as a start, but needs neither the status page nor a user.
    if (listing := _page(url, "/status/watches", files, timeout_seconds)) is not None:
        return any(member["watches"] for member in json.loads(listing)["members"])
    metrics = _page(url, "/metrics", files, timeout_seconds) or b""
    return re.search(rb"\netcd_debugging_mvcc_watcher_total [1-9]", metrics) is not None


def _page(url: str, path: str, files: Mapping[str, Any], timeout_seconds: float) -> bytes | None:
    """Return the body of a GET request, or None if the request fails or the status is not 200."""
    connection = _connection(url, files, timeout_seconds)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read() if response.status == 200 else None
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


def _connection(url: str, files: Mapping[str, Any], timeout_seconds: float) -> http.client.HTTPConnection:
    place = urlsplit(url)
    if place.scheme == "http":
        return http.client.HTTPConnection(place.netloc, timeout=timeout_seconds)
    options = ClientTlsOptions(
        cert_file=files.get("cert_file", ""),
        key_file=files.get("key_file", ""),
        insecure_skip_verify=True,  # The caller has reserved this port for the member.
        protocols=("http/1.1",),
    )
    context = ClientTls(options).context(time.monotonic())
    return http.client.HTTPSConnection(place.netloc, timeout=timeout_seconds, context=context)
