"""The proxy: endpoint selection, health checks and request forwarding.

`start.py` builds the proxy, and `pipeline.py` lists the stages that a request passes. `forwarding/` or `sharing/` then
sends it over a connection from `endpoints/`. docs/internals/architecture.md follows a call.
"""
