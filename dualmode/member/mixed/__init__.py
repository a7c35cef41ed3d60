"""Clusters in which some members run etcd."""
