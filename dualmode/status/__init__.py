"""Monitoring endpoints (/health, /livez, /readyz, /version, /metrics) and the status page for browsers.

The status page needs no build step. It polls the revision every 0.8 s, because a watch would transfer every changed
value and occupy one of the browser's six connections.
"""
