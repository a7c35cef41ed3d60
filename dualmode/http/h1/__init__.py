"""The server's side of HTTP/1.1, built on h11 and implementing `interface.HttpServerConnection`."""

from dualmode.http.h1.connection import Http1ServerConnection

__all__ = ["Http1ServerConnection"]
