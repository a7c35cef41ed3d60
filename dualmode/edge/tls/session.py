"""One TLS connection without I/O: it converts between ciphertext and plaintext in memory.

The driver owns the socket. It passes received bytes to `receive` and sends what `take_output` returns, so a response
can be encrypted and written without awaiting. The handshake runs inside `receive`, and plaintext is queued until it is
complete.
"""

from __future__ import annotations

import contextlib
import ssl
from contextlib import suppress
from typing import Any, Final

from dualmode.edge.tls.errors import as_peer_error, is_hang_up
from dualmode.edge.tls.peer_chain import PeerChain, VerifiedChains
from dualmode.edge.tls.trust import Trust
from dualmode.errors import PeerError, TlsError

#: The maximum plaintext in one TLS record (RFC 8446 section 5.1), which is all that one read can return.
_RECORD_BYTES: Final = 16 * 1024


class TlsSession:
    """Either end of a TLS connection over memory buffers. A client begins by calling `start`."""

    __slots__ = (
        "_incoming",
        "_outgoing",
        "_peer_certificate",
        "_peer_chain",
        "_pending",
        "_records",
        "_tls",
        "_verified",
        "is_closed_by_peer",
        "is_established",
        "member_urls",
        "trust",
    )

    def __init__(
        self,
        context: ssl.SSLContext,
        *,
        server_side: bool,
        server_hostname: str | None = None,
        verified: VerifiedChains | None = None,
    ) -> None:
        """`verified` is shared by the sessions of a server that requires client certificates."""
        self._verified = verified
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side, server_hostname)
        #: The C object behind `_tls`, whose `read` and `write` the standard library only wraps. It is private,
        #: so `_tls` itself, which has the same methods since Python 3.13, stands in if it is missing.
        self._records: Any = getattr(self._tls, "_sslobj", self._tls)
        self._pending: list[bytes] = []
        #: Recorded at the handshake. OpenSSL withholds it after an error, which includes a missing close_notify.
        self._peer_certificate: bytes | None = None
        self._peer_chain: PeerChain | None = None
        self.is_established = False
        #: On a server: what the client's chain has last been checked against.
        self.trust = Trust()
        #: On a peer port: the last list of URLs in which the client's certificate was found to name a host.
        self.member_urls: tuple[str, ...] | None = None
        #: Whether the peer has sent close_notify or closed its half of the connection.
        self.is_closed_by_peer = False

    def start(self) -> None:
        """Queue a client's first handshake message."""
        self._handshake()

    def receive(self, data: bytes) -> bytes:
        """Process ciphertext from the peer and return the plaintext of the complete records. b"" means end of file.

        Raises PeerError if the peer violates the protocol or is not trusted. `take_output` then returns the alert for
        it.
        """
        if len(data) > _RECORD_BYTES:  # OpenSSL's buffer keeps its largest size for as long as the connection is open.
            starts = range(0, len(data), _RECORD_BYTES)
            return b"".join([self.receive(data[start : start + _RECORD_BYTES]) for start in starts])
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()
        if not self.is_established and not self._handshake():
            return b""
        plaintext = self._read_record()
        # OpenSSL takes one record at a time from the buffer. Checking for more is cheaper than a read that raises.
        if not plaintext or not self._has_input():
            return plaintext
        records = [plaintext]
        while plaintext and self._has_input():
            plaintext = self._read_record()
            records.append(plaintext)
        return b"".join(records)

    def send(self, plaintext: bytes) -> None:
        """Encrypt plaintext for `take_output`, or queue it until the handshake is complete."""
        if not plaintext:
            return
        if not self.is_established:
            self._pending.append(plaintext)
            return
        try:
            self._records.write(plaintext)
        except ssl.SSLError as error:
            raise as_peer_error("TLS", error) from error

    def take_output(self) -> bytes:
        """Return the ciphertext that is ready to be sent."""
        return self._outgoing.read()

    def close(self) -> None:
        """Queue close_notify. Nothing can be sent after it."""
        if not self.is_established:
            return
        # unwrap() raises because the peer's close_notify has not arrived, and there is no need to wait for it.
        with contextlib.suppress(ssl.SSLError):
            self._tls.unwrap()

    @property
    def alpn(self) -> str | None:
        """The negotiated protocol, "h2" or "http/1.1", or None if the client offered neither."""
        return self._tls.selected_alpn_protocol()

    @property
    def common_name(self) -> str | None:
        """The subject CN of the peer's verified certificate, or None."""
        subject: Any = self.certificate.get("subject", ())
        names = [value for part in subject for name, value in part if name == "commonName"]
        return names[-1] if names else None

    @property
    def certificate(self) -> dict[str, Any]:
        """The peer's verified certificate in the form of `getpeercert()`. It is empty if none was verified.

        Raises PeerError if it cannot be decoded, or if the session has failed or is in another handshake.
        """
        try:
            return dict(self._tls.getpeercert() or {})
        except (ssl.SSLError, UnicodeError) as error:
            raise _unreadable(error) from None
        except ValueError:
            raise TlsError("TLS: the peer has broken off the session, or has begun another handshake") from None

    def peer_certificate(self) -> bytes | None:
        """Return the peer's certificate in DER form, or None if it sent none or the handshake is unfinished."""
        return self._peer_certificate

    @property
    def is_resumed(self) -> bool:
        """Whether the handshake resumed an earlier session instead of verifying certificates."""
        return bool(self._tls.session_reused)

    def peer_chain(self) -> PeerChain:
        """Return the peer's chain, which is empty if the peer sent none. Raises PeerError if it cannot be read."""
        if self._peer_chain is None and self._verified is not None and self.is_resumed:
            self._peer_chain = self._verified.of(self.peer_certificate() or b"")
        if self._peer_chain is None:
            from dualmode.edge.tls.revocation import read_chain

            sent = self._records.get_unverified_chain() or []
            self._peer_chain = read_chain(self._records.get_verified_chain() or sent, sent)
        return self._peer_chain

    def distrust(self) -> str:
        """On a client, return why the TLS files no longer trust the server, or "" if they do."""
        checked: Any = self._tls  # The contexts of `ClientTls` create objects with this method.
        try:
            checked.check_trust()
        except ssl.SSLCertVerificationError as error:
            return str(error.verify_message)
        return ""

    def _handshake(self) -> bool:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise as_peer_error("TLS handshake", error) from error
        except UnicodeError as error:  # from a client's check of the host name
            raise _unreadable(error) from None
        self.is_established = True
        self._peer_certificate = self._tls.getpeercert(binary_form=True)
        # Such a server issues no tickets, without which TLS 1.3 cannot resume.
        if self._verified is not None and self._tls.version() != "TLSv1.3":
            with suppress(PeerError):  # A check that needs the chain raises this again.
                self._verified.add(self.peer_certificate() or b"", self.peer_chain())
        pending, self._pending = self._pending, []
        for plaintext in pending:
            self.send(plaintext)
        return True

    def _has_input(self) -> bool:
        return self._incoming.pending > 0 or self._incoming.eof

    def _read_record(self) -> bytes:
        """Return the plaintext of the next record, or b"" if none is complete or the peer has closed."""
        if self.is_closed_by_peer:
            return b""
        try:
            data: bytes = self._records.read(_RECORD_BYTES)
        except ssl.SSLWantReadError:
            return b""
        except ssl.SSLError as error:
            if not is_hang_up(error):
                raise as_peer_error("TLS", error) from error
            # A missing close_notify is harmless, because both HTTP versions mark the end of a message.
            data = b""
        self.is_closed_by_peer = not data
        return data


def _unreadable(error: Exception) -> PeerError:
    return TlsError(f"TLS: the peer's certificate has a name that cannot be decoded; reissue it: {error}")
