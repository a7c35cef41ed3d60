"""TLS for listeners and for outgoing connections: contexts, sessions and certificate checks."""

from dualmode.edge.tls.contexts import ALPN, ClientTls, ClientTlsOptions, ServerTls, TlsOptions

__all__ = ["ALPN", "ClientTls", "ClientTlsOptions", "ServerTls", "TlsOptions"]
