"""Requests to the members. Each opens a new connection, because open ones hide wrong certificates."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, TypeVar

TIMEOUT_SECONDS: Final = 4.0
DIAGNOSIS_PATH: Final = "/status/diagnosis"
LOADED_PATH: Final = "/status/loaded"
REPORT_PATH: Final = "/dualmode/report"
PROXY_HEALTH_PATH: Final = "/proxy/health"
PROXY_LOADED_PATH: Final = "/proxy/loaded"
_MAX_RESPONSE_BYTES: Final = 64 * 1024 * 1024

_Result = TypeVar("_Result")


class CallError(ValueError):
    """No member has responded to a call, or one has refused it."""


@dataclass(frozen=True)
class Response:
    """An HTTP response, or with the status 0 the reason why there is none."""

    status: int
    text: str = ""
    #: Whether a server is there, but one side does not accept the other's certificate.
    is_refused: bool = False
    #: The serial number of the server's certificate.
    serial: int = 0
    is_timed_out: bool = False

    @property
    def is_ok(self) -> bool:
        return self.status == 200

    @property
    def is_silent(self) -> bool:
        return not (self.status or self.is_refused)

    @property
    def summary(self) -> str:
        """The first line of the text, or of a JSON error's message. A member that is not ready adds its diagnosis."""
        text = self.text
        with suppress(ValueError, LookupError, TypeError):
            fields = json.loads(text)
            text = str(fields["reason" if "reason" in fields else "message"])
        return text.strip().partition("\n")[0][:300]

    def json(self) -> dict[str, Any]:
        """Return the object in a successful response, and otherwise an empty one."""
        return dict(json.loads(self.text)) if self.is_ok else {}


class Port:
    """One port of all members, as seen with one certificate."""

    def __init__(
        self,
        number: int,
        ca: str | Path,
        certificate: str | Path,
        key: str | Path,
        own_host: str = "",
        tunnels: Mapping[str, tuple[str, int]] | None = None,
    ) -> None:
        """Load the files. Raises OSError.

        If `own_host` is an address, it is the source of each connection. A peer port admits a certificate only from
        its own address, and a machine with a floating address may prefer that one. `tunnels` has the address and the
        port at which a host is reached instead of its own.
        """
        self._number, self._own_host, self._tunnels = number, own_host, tunnels or {}
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        self._context.load_verify_locations(ca)
        self._context.load_cert_chain(certificate, key)

    def request(self, host: str, path: str, body: dict[str, Any] | None = None) -> Response:
        """Send a GET request, or a POST request if there is a `body`."""
        address = self._tunnels.get(host, (host, self._number))
        port = f"port {address[1]}"
        try:
            transport = socket.create_connection(address, TIMEOUT_SECONDS, self._source(host))
        except OSError as error:
            return Response(0, f"{port}: {error.strerror or error}")
        with transport, closing(http.client.HTTPConnection(host, self._number)) as connection:
            try:
                connection.sock = secured = self._context.wrap_socket(transport, server_hostname=host)
                serial = int(str((secured.getpeercert() or {})["serialNumber"]), 16)
                connection.request(*(("GET", path) if body is None else ("POST", path, json.dumps(body))))
                response = connection.getresponse()
                text = response.read(_MAX_RESPONSE_BYTES).decode(errors="replace")
            except TimeoutError:
                return Response(0, f"{port}: timed out", is_timed_out=True)
            except (ConnectionError, ssl.SSLEOFError):
                reason = "the connection was closed, as during a restart or for a certificate that is refused"
                return Response(0, f"{port}: {reason}", is_refused=True)
            except (OSError, http.client.HTTPException) as error:
                return Response(0, f"{port}: TLS fails: {error}", is_refused=True)
        # A peer port explains why it does not admit a certificate.
        return Response(response.status, text, response.status == 412 and text.startswith("TLS"), serial)

    def _source(self, host: str) -> tuple[str, int] | None:
        with suppress(ValueError):  # Either may be a name.
            if ip_address(host).version == ip_address(self._own_host).version:
                return self._own_host, 0
        with suppress(OSError):  # Debian resolves a machine's own name to 127.0.1.1, but calls that from 127.0.0.1.
            if host == self._own_host and ip_address(address := socket.gethostbyname(host)).is_loopback:
                return address, 0
        return None

    def request_all(self, hosts: Iterable[str], path: str) -> dict[str, Response]:
        """Send a GET request to all hosts concurrently."""
        return for_each(hosts, lambda host: self.request(host, path))

    def call(self, hosts: Sequence[str], method: str, **fields: Any) -> dict[str, Any]:
        """Call a method of the JSON API on the first host that can serve it. Raises CallError."""
        errors = []
        for host in hosts:
            response = self.request(host, f"/v3/{method}", fields)
            if response.is_ok:
                return response.json()
            if response.status not in (0, 503):
                raise CallError(f"{method} on {host}: {response.summary}")
            errors.append(f"{host}: {response.summary}")
        raise CallError(f"{method}: no member serves it ({'; '.join(errors)})")


def for_each(hosts: Iterable[str], function: Callable[[str], _Result]) -> dict[str, _Result]:
    """Call a function for all hosts concurrently."""
    unique = list(dict.fromkeys(hosts))
    with ThreadPoolExecutor(len(unique) or 1) as pool:
        return dict(zip(unique, pool.map(function, unique), strict=True))
