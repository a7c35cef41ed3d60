"""The TLS configuration for connections to members."""

from __future__ import annotations

import ssl
from dataclasses import replace

from dualmode.config.settings import UpstreamTls
from dualmode.edge.tls import ALPN, ClientTls, ClientTlsOptions
from dualmode.errors import PeerError, StartError
from dualmode.runtime import log

_log = log.get("proxy")


class EndpointTls(ClientTls):
    """A `ClientTls` that loads its files on first use, which may be long after start-up.

    A proxy in front of plaintext members therefore starts even if its certificate options are unusable.
    """

    def __init__(
        self, settings: UpstreamTls, protocols: tuple[str, ...] = tuple(ALPN), *, is_nameless: bool = True
    ) -> None:
        self._is_borrowed = settings.is_borrowed
        self.settings = ClientTlsOptions(
            trusted_ca_file=settings.trusted_ca_file,
            cert_file=settings.cert_file,
            key_file=settings.key_file,
            server_name=settings.server_name,
            insecure_skip_verify=settings.skip_verify,
            is_nameless=is_nameless and not settings.may_name_user,
            protocols=protocols,
        )
        self._loaded: ClientTls | None = None

    def load(self) -> ClientTls:
        """Load the files if necessary and return the configuration. Raises StartError if a file is unusable."""
        if self._loaded is None:
            try:
                self._loaded = ClientTls(self.settings, _log.warning)
            except StartError as error:
                if not self._is_borrowed:
                    raise
                # Usually the certificate has a common name, which members would treat as every client's user.
                self._loaded = ClientTls(replace(self.settings, cert_file="", key_file=""), _log.warning)
                _log.warning(
                    "connecting to members without a client certificate; set --cert and --key", error=str(error)
                )
        return self._loaded

    def loaded_files(self, now: float) -> dict[str, bytes]:
        """Return the contents of the files that a new connection would use, or nothing before the first use."""
        return {} if self._loaded is None else self._loaded.loaded_files(now)

    def context(self, now: float) -> ssl.SSLContext:
        """Return the current TLS context. Raises PeerError if a file is unusable."""
        try:
            return self.load().context(now)
        except StartError as error:
            raise PeerError(str(error)) from None
