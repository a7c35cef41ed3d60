"""The two load generators: `session.py` in Python, and `go/`, which uses etcd's own client library."""
