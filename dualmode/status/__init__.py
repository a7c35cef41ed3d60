"""Monitoring endpoints (/health, /livez, /readyz, /version, /metrics) and the status page for browsers."""
