"""The proxy's access log and per-call metrics."""
