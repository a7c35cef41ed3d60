"""The client core: endpoint failover, authentication, watches and the gRPC session, written once for all drivers.

The core consists of coroutines that wait only through `link.py`. Each driver in `client/drivers/` implements that for
asyncio, for trio, or by blocking.

Read `cluster.py` first. For each call, it chooses one of the `endpoints.py`, logs in if necessary, and decides whether
a failure may be retried. The link sends the call on a connection whose protocol state is a `session.py`.
`cluster_guard.py` keeps the client with one cluster, and `discovery.py` decides whether it may follow a member list.

`watching.py`, `renewals.py` and `snapshots.py` build on the cluster's streams. `client/recipes/` and `client/public/`
build on those.
"""
