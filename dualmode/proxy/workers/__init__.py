"""A proxy that runs as several processes on the same ports (`--workers`).

The kernel assigns each connection to one worker, and each worker has its own cache and shared watches.
"""
