"""The network edge of both modes: listeners, TLS, protocol detection, request routing and the connection loop."""
