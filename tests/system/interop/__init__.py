"""Tests that drive running servers with real etcdctl, curl and grpcio, and compare the results with etcd's."""
