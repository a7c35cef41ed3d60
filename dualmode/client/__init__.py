"""The etcd clients.

`public` has the classes that programs use. They are built from `recipes` and `core`, and run on one of the `drivers`.
`upstream` is a separate gRPC stack, for proxies and members. The modules beside these packages perform no gRPC I/O.

The three drivers share one core through `core/link.py`. Each watch is its own HTTP/2 stream, so an unread watch does
not block the others.
"""
