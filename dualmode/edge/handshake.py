"""The opening of an accepted connection: protocol detection and the TLS handshake.

The first bytes identify the protocol (`edge/sniff.py`). Inside TLS, ALPN identifies it, or else the first decrypted
bytes. A client that uses a protocol that the port does not serve gets an error in that protocol, where one exists.
"""

from __future__ import annotations

from collections.abc import Callable

from dualmode.edge.sniff import WireProtocol, sniff
from dualmode.edge.socket_stream import SocketStream
from dualmode.edge.tls import ServerTls
from dualmode.errors import PeerError
from dualmode.http.routing import PeerIdentity
from dualmode.runtime import conditions, log
from dualmode.runtime.conditions import Problem

_log = log.get("edge", __name__)

#: Go's response to a plaintext request on a TLS port.
_PLAIN_ON_TLS = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
#: A fatal handshake_failure alert (RFC 8446 section 6), so that a TLS client on a plaintext port gets an error.
_TLS_ON_PLAIN = b"\x15\x03\x01\x00\x02\x02\x28"
_ALPN = {"h2": WireProtocol.HTTP2, "http/1.1": WireProtocol.HTTP1}


class Handshake:
    """The state of a connection until its protocol is known. The connection enforces the timeout."""

    __slots__ = (
        "_allows_plain",
        "_allows_tls",
        "_error",
        "_explains",
        "_host",
        "_now",
        "_socket_stream",
        "_tls",
        "names",
        "peer",
        "received",
        "refusal",
    )

    def __init__(
        self,
        socket_stream: SocketStream,
        address: str,
        tls: ServerTls | None,
        now: Callable[[], float],
        allows_plain: bool,
        allows_tls: bool,
        explains: bool = False,
    ) -> None:
        """With `explains`, a verified HTTP/1.1 client that is not admitted gets a `refusal` instead of an error."""
        self._explains = explains
        #: Why the client is not admitted, or "". Its connection must then serve nothing but this text.
        self.refusal = ""
        self._socket_stream = socket_stream
        self._tls = tls
        self._now = now
        self._allows_plain = allows_plain
        self._allows_tls = allows_tls
        #: The peer's identity, which is complete once `take` has returned a protocol.
        self.peer = PeerIdentity(address, is_tls=False)
        self._host = address.rpartition(":")[0].strip("[]")
        #: The plaintext received so far.
        self.received = b""
        #: Host names that the client's address must match. `take` does not decide until `check_names` has run.
        self.names: tuple[str, ...] = ()
        self._error: PeerError | None = None

    @property
    def may_need_tls_work(self) -> bool:
        """Whether the next read may run a step of a TLS handshake."""
        return self._allows_tls and not self.peer.is_tls

    def take(self, data: bytes) -> WireProtocol:
        """Add received bytes and return the protocol, or UNDECIDED if more are needed.

        UNKNOWN means that the port does not serve the protocol, and that the peer has been sent an error. Raises
        PeerError if the TLS handshake fails.
        """
        socket_stream = self._socket_stream
        self.received += data
        protocol = self._negotiated_protocol() or sniff(self.received)
        if protocol is WireProtocol.TLS and socket_stream.tls is None and self._allows_tls:
            self._start_tls()
            protocol = self._negotiated_protocol() or sniff(self.received)
        if protocol is WireProtocol.UNDECIDED or (
            socket_stream.tls is not None and not socket_stream.tls.is_established
        ):
            return WireProtocol.UNDECIDED
        return protocol if self._is_served(protocol) else WireProtocol.UNKNOWN

    async def check_names(self) -> None:
        """Check the client's address against `names` in DNS. The next `take` raises if they do not match."""
        assert self._tls is not None
        try:
            await self._tls.check_names(self._host, self.names)
        except PeerError as error:
            self._error = error
        self.names = ()

    def log_rejection(self, reason: str, has_hung_up: bool = False) -> None:
        """Log a failed handshake, subject to a rate limit.

        A client that disconnected was not rejected, and is logged at info level. Usually the server was busy or
        starting.
        """
        if not has_hung_up and self._tls is not None:
            remedy = (
                "Find the client or member at that address, and correct its certificate, its CA or its URL's scheme."
            )
            evidence = f"the last one was from {self.peer.address}: {reason}"
            conditions.recur(Problem.TLS_REJECTIONS, evidence, remedy, after_seconds=10.0)
        suppressed = self._tls.refusals.take(self._now(), reason) if self._tls is not None else None
        if suppressed is None:
            _log.debug("rejected connection", peer=self.peer.address, error=reason)
            return
        more = {"others_before": suppressed} if suppressed else {}
        if has_hung_up:
            _log.info("a client disconnected during the TLS handshake", peer=self.peer.address, **more)
        else:
            _log.warning("rejected connection", peer=self.peer.address, error=reason, **more)

    def _start_tls(self) -> None:
        assert self._tls is not None
        self._socket_stream.start_tls(self._tls.session(self._now()))
        self.received = self._socket_stream.decrypt(self.received) or b""

    def _negotiated_protocol(self) -> WireProtocol | None:
        """Check the client of a finished TLS handshake and return the ALPN protocol, or None if it must be sniffed."""
        session = self._socket_stream.tls
        if session is None or not session.is_established:
            return None
        if not self.peer.is_tls:
            assert self._tls is not None
            self.peer = PeerIdentity(self.peer.address, True, session.common_name)
            try:
                self._tls.check_client(session, self._now())
                self.names = self._tls.names_to_verify(session, self._host)
            except PeerError as error:
                self._error = error
        if self._error is not None:
            if not self._explains or session.alpn == "h2":
                raise self._error
            self.refusal = str(self._error)
            self.log_rejection(self.refusal)
            return WireProtocol.HTTP1
        if self.names:
            return WireProtocol.UNDECIDED
        return _ALPN.get(session.alpn or "")

    def _is_served(self, protocol: WireProtocol) -> bool:
        """Return whether the port serves `protocol`. If it does not, send the peer an error."""
        is_http = protocol in (WireProtocol.HTTP1, WireProtocol.HTTP2)
        if is_http and (self._allows_plain or self._socket_stream.tls is not None):
            return True
        if is_http:
            self.log_rejection("plain HTTP on a TLS port; the client must use https")
            self._socket_stream.send(_PLAIN_ON_TLS if protocol is WireProtocol.HTTP1 else b"")
        else:
            _log.debug(
                "the client uses a protocol that this port does not serve",
                peer=self.peer.address,
                speech=protocol.value,
            )
            self._socket_stream.send(_TLS_ON_PLAIN if protocol is WireProtocol.TLS else b"")
        return False
