"""The report of what a member has loaded, which root reads at GET /status/loaded. `dualmode setup` compares it."""

from __future__ import annotations

import base64
import hashlib
import sys
import time
from typing import Any, Final

import trio

from dualmode.config.settings import MemberSettings
from dualmode.serving import Serving
from dualmode.version import OLDEST_PEER

LOADED_PATH: Final = "/status/loaded"
#: Encoding that many certificates takes about 2 ms.
_CONNECTIONS_PER_STEP: Final = 200


async def loaded_report(settings: MemberSettings, serving: Serving) -> dict[str, Any]:
    """Return the program's place, digests of the files in use, the revocations and the clients' certificates."""
    connected = set()
    for number, connection in enumerate(serving.client_connections(), 1):
        connected.add(connection.client_certificate() or b"")
        if number % _CONNECTIONS_PER_STEP == 0:
            await trio.lowlevel.checkpoint()
    now, tls = trio.current_time(), serving.client_tls
    files: dict[str, str] = {}
    for name, content in [item for port in (tls, serving.peer_tls) if port for item in port.loaded_files(now).items()]:
        digest = hashlib.sha256(content).hexdigest()
        files[name] = digest if files.get(name, digest) == digest else "differs between the ports"
    seen_at = dict.fromkeys(connected - {b""}, time.time()) | (tls.clients.seen_at if tls else {})
    return {
        "prefix": sys.prefix,
        "oldest_peer": OLDEST_PEER,
        "files": files | dict(settings.file_digests),
        "revoked_serials": tls.revoked_serials(now) if tls else [],
        "clients": [
            {"certificate": base64.b64encode(one).decode(), "seen_at": moment, "is_connected": one in connected}
            for one, moment in seen_at.items()
        ],
    }
