"""The proxy: endpoint selection, health checks and request forwarding."""
