"""The etcd clients.

`public` has the classes that programs use. They are built from `recipes` and `core`, and run on one of the `drivers`.
`connection`, `connecting`, `calls` and `etcd` are the raw trio client of the proxy and the members.
"""
