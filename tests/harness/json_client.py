"""A minimal client of the JSON gateway."""

from __future__ import annotations

import base64
import json
from typing import Any

import httpx

from tests.harness.servers import Server


def b64(data: str | bytes) -> str:
    """Encode a key or value as the gateway expects it."""
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def post(server: Server, path: str, body: Any, **headers: str) -> tuple[int, Any]:
    """Send `body` as JSON, with the server's client certificate if it uses TLS. Return the status and the response."""
    verify = server.tls.client_context() if server.tls else False
    response = httpx.post(
        server.url + path, content=json.dumps(body), headers=headers, verify=verify, trust_env=False, timeout=20
    )
    return response.status_code, response.json()
