"""The report of what a member or a proxy has loaded, which only root may read. `dualmode setup` compares it.

A host's file leaves notes beside the configuration file. The report passes them on, because `setup` cannot log in to
a host. They name the port of the host's backup job, which listens only on loopback.
"""

from __future__ import annotations

import base64
import hashlib
import json
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import trio

from dualmode.serving import Serving
from dualmode.version import OLDEST_PEER, __version__

#: Where a member serves the report.
LOADED_PATH: Final = "/status/loaded"
NOTES_FILE: Final = "notes.json"
#: Encoding that many certificates takes about 2 ms.
_CONNECTIONS_PER_STEP: Final = 200
#: `setup` waits 4 s for the report.
_JOB_SECONDS: Final = 2.0
_REASON_BYTES: Final = 2000


async def loaded_report(
    serving: Serving, file_digests: Sequence[tuple[str, str]], credentials_file: Path | None = None
) -> dict[str, Any]:
    """Return the program's place, digests of the files in use, the revocations and the clients' certificates.

    `file_digests` are those of the configuration file. A proxy follows its `credentials_file` within seconds.
    """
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
    if credentials_file is not None:
        with suppress(OSError):
            files[str(credentials_file)] = hashlib.sha256(await trio.Path(credentials_file).read_bytes()).hexdigest()
    seen_at = dict.fromkeys(connected - {b""}, time.time()) | (tls.clients.seen_at if tls else {})
    return {
        "prefix": sys.prefix,
        "release": f"dualmode {__version__}",
        "oldest_peer": OLDEST_PEER,
        "files": files | dict(file_digests),
        "revoked_serials": tls.revoked_serials(now) if tls else [],
        "clients": [
            {"certificate": base64.b64encode(one).decode(), "seen_at": moment, "is_connected": one in connected}
            for one, moment in seen_at.items()
        ],
        "notes": await trio.to_thread.run_sync(_notes, [name for name, _ in file_digests], abandon_on_cancel=True),
    }


def _notes(configuration_files: Sequence[str]) -> dict[str, Any]:
    """Return the host's notes, if it has any, with the problem of the backup job that they name."""
    notes: dict[str, Any] = {}
    for file in configuration_files:
        with suppress(OSError, ValueError, TypeError):
            notes = dict(json.loads(Path(file).with_name(NOTES_FILE).read_bytes()))
    if url := notes.get("backup_url"):
        notes["backup_problem"] = _job_problem(str(url))
    return notes


def _job_problem(url: str) -> str:
    from http.client import HTTPConnection, HTTPException  # slow to import, and rarely needed

    try:
        with closing(HTTPConnection(urlsplit(url).netloc, timeout=_JOB_SECONDS)) as connection:
            connection.request("GET", "/readyz")
            response = connection.getresponse()
            reason = response.read(_REASON_BYTES).decode(errors="replace").strip()
    except (OSError, ValueError, HTTPException) as error:
        return f"it does not respond at {url}: {error}"
    return "" if response.status == 200 else reason or f"status {response.status}"
