"""curl as an independent HTTP client, for single requests and streams of JSON lines."""

from __future__ import annotations

import json
import shutil
import subprocess
import threading
from dataclasses import dataclass
from typing import Any, Final

from tests.harness.servers import Server

PROGRAM: Final = shutil.which("curl")
TIMEOUT_SECONDS: Final = 10.0
#: curl's flags for each protocol. "h2c" is HTTP/2 without TLS, with prior knowledge.
PROTOCOLS: Final = {
    "http/1.1": ("--http1.1",),
    "h2c": ("--http2-prior-knowledge",),
    "https/1.1": ("--http1.1",),
    "h2": ("--http2",),
}


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response. `version` is "1.1" or "2", and header names are in lower case."""

    status: int
    version: str
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def command(server: Server, protocol: str, path: str, body: str | None, *flags: str) -> list[str]:
    """Return curl's command line for one request."""
    assert PROGRAM is not None
    tls = server.tls
    certificates = (
        ("--cacert", str(tls.authority), "--cert", str(tls.client_certificate), "--key", str(tls.client_key))
        if tls
        else ()
    )
    data = () if body is None else ("--data-binary", body)
    return [
        PROGRAM,
        "--silent",
        "--show-error",
        "--no-buffer",
        *PROTOCOLS[protocol],
        *certificates,
        *data,
        *flags,
        server.url + path,
    ]


def curl(server: Server, protocol: str, path: str, body: Any = None, *flags: str) -> Response:
    """Send one request: a GET if `body` is None, otherwise a POST of the string or of `body` encoded as JSON."""
    text = body if body is None or isinstance(body, str) else json.dumps(body)
    limits = ("--max-time", str(TIMEOUT_SECONDS), "--include", "--write-out", "\n%{http_code} %{http_version}")
    result = subprocess.run(command(server, protocol, path, text, *limits, *flags), capture_output=True, check=False)
    assert result.returncode == 0, result.stderr.decode()
    output, _, summary = result.stdout.rpartition(b"\n")
    head, _, content = output.partition(b"\r\n\r\n")
    status, version = summary.decode().split()
    headers = {}
    for line in head.decode().split("\r\n")[1:]:
        name, _, value = line.partition(":")
        headers[name.lower()] = value.strip()
    return Response(int(status), version, headers, content)


def curl_lines(server: Server, protocol: str, path: str, body: Any, count: int) -> list[Any]:
    """Return the first `count` lines of a streamed response as parsed JSON, or fewer after a timeout."""
    child = subprocess.Popen(command(server, protocol, path, json.dumps(body)), stdout=subprocess.PIPE)
    assert child.stdout is not None
    timer = threading.Timer(TIMEOUT_SECONDS, child.kill)
    timer.start()
    try:
        lines = []
        for line in child.stdout:
            lines.append(json.loads(line))
            if len(lines) == count:
                break
        return lines
    finally:
        timer.cancel()
        child.kill()
        child.communicate()
