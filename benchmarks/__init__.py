"""Benchmarks that compare dualmode with etcd under the same load. docs/benchmarks.md lists the commands."""
